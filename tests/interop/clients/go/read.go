package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/tikv/client-go/v2/txnkv"
)

func read(client *txnkv.Client, words []string) (int, error) {
	txn, err := client.Begin()
	if err != nil {
		return 0, err
	}
	var keys [][]byte
	for _, word := range words[1:] {
		keys = append(keys, []byte(word))
	}
	switch words[0] {
	case "get":
		_, err := txn.Get(context.Background(), keys[0])
		return 1, err
	case "batch_get":
		found, err := txn.BatchGet(context.Background(), keys)
		return len(found), err
	}
	pairs, err := txn.Iter(keys[0], keys[1])
	count := 0
	for ; err == nil && pairs.Valid(); err = pairs.Next() {
		count++
	}
	return count, err
}

// answerReads answers each command on standard input with one line: "ok" and the number of pairs, or "error" and the reason.
func answerReads(client *txnkv.Client, _ []string) error {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if count, err := read(client, strings.Fields(lines.Text())); err != nil {
			fmt.Println("error", strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			fmt.Println("ok", count)
		}
	}
	return nil
}
