// The workload of the chaos test: transfers and random writes, with every commit protocol.

package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

const (
	workers        = 6
	lockWaitMillis = 500
	pipelined      = "pipelined"
)

type worker struct {
	generator
	client  *txnkv.Client
	journal journal
}

// runWorkload writes until SIGTERM, and then finishes the open transactions.
func runWorkload(client *txnkv.Client, args []string) error {
	flags := flag.NewFlagSet("workload", flag.ExitOnError)
	path := flags.String("journal", "", "the new file for the journal")
	seed := flags.Int64("seed", 0, "decides keys and values")
	rate := flags.Float64("rate", 5, "transactions per second, at most")
	firstBytes := flags.Int("first-bytes", 256, "keys begin with a byte below this one")
	quiet := flags.Bool("quiet", false, "only insert single keys, without locks")
	flags.BoolVar(&orderly, "orderly", false, "neither stall nor abandon transactions")
	names := flags.String("protocols", "optimistic/2pc", "a list of optimistic|pessimistic/2pc|async_commit|1pc and pipelined, with commas")
	if err := flags.Parse(args); err != nil {
		return err
	}
	protocols := strings.Split(*names, ",")
	file, err := os.OpenFile(*path, os.O_WRONLY|os.O_CREATE|os.O_EXCL|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	client.SetTiKVClient(transport{client.GetTiKVClient()})
	running, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	ticks := time.Tick(time.Duration(float64(time.Second) / *rate))
	var group sync.WaitGroup
	for number := range int64(workers) {
		w := worker{generator{rand.New(rand.NewSource(*seed*workers + number)), *firstBytes}, client, journal{file}}
		group.Go(func() {
			for isFirst := number == 0; running.Err() == nil; <-ticks {
				if *quiet {
					w.insert()
					continue
				}
				committed, err := w.transact(protocols[w.Intn(len(protocols))], isFirst)
				if err != nil {
					fmt.Fprintf(os.Stderr, "%s gave up before the commit: %.200s\n", time.Now().Format(time.TimeOnly), err)
				}
				isFirst = isFirst && !committed
			}
		})
	}
	group.Wait()
	// Secondary keys are committed in the background.
	time.Sleep(2 * time.Second)
	return nil
}

// insert writes one new key in one phase. Other writes can make TiKV end a change stream, and the scan that follows hides what it omitted.
func (w worker) insert() {
	const protocol = "optimistic/1pc"
	txn, err := w.begin(protocol)
	if err != nil {
		return
	}
	key := marker(specialBytes[w.Intn(len(specialBytes))], txn.StartTS())
	changes := writes{string(key): {0}}
	exitOnError(stage(txn, changes, ""))
	w.journal.append(intent{txn.StartTS(), protocol, hex.EncodeToString(key), fingerprints(changes)})
	w.journal.append(commit(txn, protocol, false))
}

// transact runs one transaction. A wide one writes a key for every first byte, so that even a short run covers them all.
func (w worker) transact(protocol string, wide bool) (committed bool, err error) {
	txn, err := w.begin(protocol)
	if err != nil {
		return false, err
	}
	// After a commit, this does nothing.
	defer txn.Rollback()
	firstByte := w.firstByte
	if strings.HasSuffix(protocol, "1pc") || protocol == pipelined {
		// One phase needs all keys in one region, and a pipelined commit visits every region between its keys.
		only := w.firstByte()
		firstByte = func() byte { return only }
	}
	own := marker(firstByte(), txn.StartTS())
	changes := writes{string(own): {0}}
	switch from, to := firstByte(), firstByte(); {
	case wide:
		for first := range w.firstBytes {
			changes[string([]byte{byte(first)})+"/wide"] = w.value()
		}
		changes[strings.Repeat("L", 7000)] = make([]byte, 100_000)
	case from != to && w.oneIn(2):
		if err := w.transfer(txn, changes, from, to); err != nil {
			return false, err
		}
	default:
		for range 1 + w.Intn(4) {
			key := w.key(firstByte())
			if changes[key] = w.value(); w.oneIn(5) {
				changes[key] = nil
			}
		}
	}
	if err := stage(txn, changes, w.key(firstByte())); err != nil {
		return false, err
	}
	w.journal.append(intent{txn.StartTS(), protocol, hex.EncodeToString(own), fingerprints(changes)})
	outcome := commit(txn, protocol, !orderly && protocol != pipelined && w.oneIn(20))
	w.journal.append(outcome)
	return outcome.Outcome == acknowledged, nil
}

func (w worker) begin(protocol string) (*transaction.KVTxn, error) {
	if protocol == pipelined {
		return w.client.Begin(tikv.WithPipelinedMemDB())
	}
	txn, err := w.client.Begin()
	if err != nil {
		return nil, err
	}
	locking, mode, _ := strings.Cut(protocol, "/")
	txn.SetPessimistic(locking == "pessimistic")
	txn.SetEnableAsyncCommit(mode == "async_commit")
	txn.SetEnable1PC(mode == "1pc")
	return txn, nil
}

// transfer keeps the sum of all accounts at zero. An account that does not exist has no money.
func (w worker) transfer(txn *transaction.KVTxn, changes writes, from, to byte) error {
	amount := 1 + w.Intn(100)
	for key, change := range map[string]int{account(from): -amount, account(to): amount} {
		balance := 0
		entry, err := txn.Get(context.Background(), []byte(key))
		if err == nil {
			balance, err = strconv.Atoi(strings.TrimSuffix(string(entry.Value), "\x00"))
		}
		if err != nil && !tikverr.IsErrNotFound(err) {
			return err
		}
		changes[key] = fmt.Appendf(nil, "%d\x00", balance+change)
	}
	return nil
}

// stage puts the changes into the transaction. A pessimistic one also locks a key without changing it, which leaves a record of its own kind.
func stage(txn *transaction.KVTxn, changes writes, onlyLocked string) (err error) {
	if txn.IsPessimistic() {
		keys := [][]byte{[]byte(onlyLocked)}
		for key := range changes {
			keys = append(keys, []byte(key))
		}
		// Locking as of the start fails if a balance has changed since it was read.
		if err := txn.LockKeys(context.Background(), kv.NewLockCtx(txn.StartTS(), lockWaitMillis, time.Now()), keys...); err != nil {
			return err
		}
	}
	for key, value := range changes {
		switch {
		case value == nil:
			err = txn.Delete([]byte(key))
		case len(value) == 0:
			err = txn.Set([]byte(key), emptyValue)
		default:
			err = txn.Set([]byte(key), value)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// commit reports a failure only if the transaction cannot have been committed. With rollBack, it gives up after the prewrite.
func commit(txn *transaction.KVTxn, protocol string, rollBack bool) result {
	if rollBack {
		txn.SetCommitTSUpperBoundCheck(func(uint64) bool { return false })
	}
	var info transaction.TxnInfo
	txn.SetCommitCallback(func(text string, _ error) { exitOnError(json.Unmarshal([]byte(text), &info)) })
	err := txn.Commit(context.Background())
	if locking, _, hasMode := strings.Cut(protocol, "/"); hasMode && info.TxnCommitMode != "" {
		protocol = locking + "/" + info.TxnCommitMode
	}
	committer := transaction.TxnProbe{KVTxn: txn}.GetCommitter()
	if err == nil {
		return result{txn.StartTS(), protocol, acknowledged, committer.GetCommitTS(), ""}
	}
	outcome := unknown
	if rollBack || tikverr.IsErrWriteConflict(err) && committer.GetUndeterminedErr() == nil {
		outcome = failed
	}
	return result{txn.StartTS(), protocol, outcome, 0, fmt.Sprintf("%.200s", err)}
}
