// A bank whose transfers keep the total of its accounts.

package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand"
	"strconv"

	"github.com/tikv/client-go/v2/txnkv"
)

func accountKey(account int) []byte { return fmt.Appendf(nil, "bank/%06d", account) }

// bank sets balances, makes transfers, and prints the total of all accounts.
func bank(client *txnkv.Client, args []string) error {
	flags := flag.NewFlagSet("bank", flag.ContinueOnError)
	accounts := flags.Int("accounts", 1000, "how many accounts there are")
	balance := flags.Int("balance", -1, "the balance that accounts are set to, if any")
	step := flags.Int("step", 1, "the distance between two accounts that are set")
	transfers := flags.Int("transfers", 0, "how many transfers follow")
	seed := flags.Int64("seed", 0, "decides the transfers")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if *balance >= 0 {
		if err := setBalances(client, *accounts, *step, *balance); err != nil {
			return err
		}
	}
	random := rand.New(rand.NewSource(*seed))
	for range *transfers {
		if err := transfer(client, random.Intn(*accounts), random.Intn(*accounts), random.Intn(50)); err != nil {
			return err
		}
	}
	if err := printTotal(client, *accounts); err != nil {
		return err
	}
	// Close waits for the commits of secondary keys.
	return client.Close()
}

func setBalances(client *txnkv.Client, accounts, step, balance int) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	for account := 0; account < accounts; account += step {
		if err := txn.Set(accountKey(account), []byte(strconv.Itoa(balance))); err != nil {
			return err
		}
	}
	return txn.Commit(context.Background())
}

func balanceOf(txn *txnkv.KVTxn, account int) (int, error) {
	key := accountKey(account)
	pairs, err := txn.Iter(key, append(key, 0))
	if err != nil {
		return 0, err
	}
	defer pairs.Close()
	if !pairs.Valid() {
		return 0, fmt.Errorf("%s is missing", key)
	}
	return strconv.Atoi(string(pairs.Value()))
}

func transfer(client *txnkv.Client, from, to, amount int) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	for _, change := range [][2]int{{from, -amount}, {to, amount}} {
		balance, err := balanceOf(txn, change[0])
		if err != nil {
			return err
		}
		if err := txn.Set(accountKey(change[0]), []byte(strconv.Itoa(balance+change[1]))); err != nil {
			return err
		}
	}
	return txn.Commit(context.Background())
}

func printTotal(client *txnkv.Client, accounts int) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	total := 0
	for account := range accounts {
		balance, err := balanceOf(txn, account)
		if err != nil {
			return err
		}
		total += balance
	}
	fmt.Println(total)
	return txn.Rollback()
}
