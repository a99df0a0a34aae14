// The commands with which benchmarks fill and compare clusters.

package main

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"math/rand"
	"sync"

	"github.com/cespare/xxhash/v2"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
)

const (
	requestBytes = 512 << 10
	bulkWriters  = 4
	keysPerSplit = 256
)

func rowKey(row int) []byte { return fmt.Appendf(nil, "data/%011d", row) }

type bulkLoad struct {
	first, count, step, rowBytes int
	seed                         int64
	onePhase                     bool
}

// load writes numbered rows. Their values are hex digits, which compress to half their size.
func load(client *txnkv.Client, args []string) error {
	var job bulkLoad
	flags := flag.NewFlagSet("load", flag.ContinueOnError)
	flags.IntVar(&job.first, "first", 0, "the number of the first row")
	flags.IntVar(&job.count, "count", 0, "how many rows are written")
	flags.IntVar(&job.step, "step", 1, "the distance between two rows; above 1, transactions are shuffled")
	flags.IntVar(&job.rowBytes, "row-bytes", 1000, "the bytes of a key and its value")
	transactionBytes := flags.Int("transaction-bytes", requestBytes/2, "the bytes of one transaction")
	flags.Int64Var(&job.seed, "seed", 0, "decides the values")
	flags.BoolVar(&job.onePhase, "one-phase", false, "commit in one phase where possible")
	if err := flags.Parse(args); err != nil {
		return err
	}
	kv.TxnCommitBatchSize.Store(requestBytes)
	rows := *transactionBytes / job.rowBytes
	offsets := make(chan int, job.count/rows+1)
	order := rand.New(rand.NewSource(job.seed)).Perm(cap(offsets))
	for position, shuffled := range order {
		if job.step > 1 {
			position = shuffled
		}
		offsets <- position * rows
	}
	close(offsets)
	var writers sync.WaitGroup
	failures := make([]error, bulkWriters)
	for writer := range failures {
		writers.Go(func() {
			for offset := range offsets {
				if failures[writer] = job.write(client, offset, min(offset+rows, job.count)); failures[writer] != nil {
					return
				}
			}
		})
	}
	writers.Wait()
	// Close waits for the commits of secondary keys.
	return errors.Join(append(failures, client.Close())...)
}

func (job bulkLoad) write(client *txnkv.Client, from, to int) error {
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	txn.SetEnable1PC(job.onePhase)
	random := rand.New(rand.NewSource(job.seed<<40 + int64(job.first+from)))
	noise := make([]byte, job.rowBytes/2+1)
	for number := from; number < to; number++ {
		key := rowKey(job.first + number*job.step)
		random.Read(noise)
		if err := txn.Set(key, hex.AppendEncode(nil, noise)[:job.rowBytes-len(key)]); err != nil {
			return err
		}
	}
	return txn.Commit(context.Background())
}

// split divides a number of rows into regions of equal size.
func split(client *txnkv.Client, args []string) error {
	flags := flag.NewFlagSet("split", flag.ContinueOnError)
	rows, regions := flags.Int("rows", 0, "how many rows there will be"), flags.Int("regions", 1, "how many regions they get")
	if err := flags.Parse(args); err != nil {
		return err
	}
	for first := 1; first < *regions; first += keysPerSplit {
		var keys [][]byte
		for region := first; region < min(first+keysPerSplit, *regions); region++ {
			keys = append(keys, rowKey(region**rows / *regions))
		}
		if _, err := client.SplitRegions(context.Background(), keys, false, nil); err != nil {
			return err
		}
	}
	return nil
}

// digest prints the number of pairs at a time, and a hash of all of them in their order.
func digest(client *txnkv.Client, args []string) error {
	ts, err := readTime(client, args)
	if err != nil {
		return err
	}
	snapshot := client.GetSnapshot(ts)
	snapshot.SetScanBatchSize(2048)
	snapshot.SetNotFillCache(true)
	hash, count, length := xxhash.New(), 0, make([]byte, 8)
	pairs, err := snapshot.Iter(nil, nil)
	for ; err == nil && pairs.Valid(); err = pairs.Next() {
		for _, part := range [][]byte{pairs.Key(), pairs.Value()} {
			binary.BigEndian.PutUint64(length, uint64(len(part)))
			hash.Write(length)
			hash.Write(part)
		}
		count++
	}
	if err == nil {
		fmt.Printf("%d %016x\n", count, hash.Sum64())
	}
	return err
}
