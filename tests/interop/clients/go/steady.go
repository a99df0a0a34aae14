// A steady load of small transactions, with which benchmarks measure what a log costs.

package main

import (
	"bufio"
	"context"
	"encoding/hex"
	"encoding/json"
	"flag"
	"math/rand"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tikv/client-go/v2/txnkv"
)

const (
	steadyWriters      = 32
	rowsPerTransaction = 4
	// A prime, so that all other rows are written before one is written again, and transactions do not conflict.
	rowStride = 7919
)

type steadyLoad struct {
	rate           float64
	rows, rowBytes int
	started        time.Time
	next           atomic.Int64
	isStopping     atomic.Bool

	mutex     sync.Mutex
	latencies []time.Duration
}

// steady runs transactions until its input ends. It answers each line with the count and the p99 of those since the previous line.
func steady(client *txnkv.Client, args []string) error {
	job := steadyLoad{started: time.Now()}
	flags := flag.NewFlagSet("steady", flag.ContinueOnError)
	flags.Float64Var(&job.rate, "rate", 0, "transactions per second; 0 means as many as possible")
	flags.IntVar(&job.rows, "rows", 20000, "how many rows `load` has written")
	flags.IntVar(&job.rowBytes, "row-bytes", 250, "the bytes of a key and its value")
	if err := flags.Parse(args); err != nil {
		return err
	}

	var writers sync.WaitGroup
	for range steadyWriters {
		writers.Go(func() { exitOnError(job.run(client)) })
	}

	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if err := job.report(); err != nil {
			return err
		}
	}

	job.isStopping.Store(true)
	writers.Wait()
	return client.Close()
}

func (job *steadyLoad) run(client *txnkv.Client) error {
	for !job.isStopping.Load() {
		number := job.next.Add(1)
		// Latency counts from the scheduled time, so that a stall also shows in the transactions that it delays.
		due := time.Now()
		if job.rate > 0 {
			due = job.started.Add(time.Duration(float64(number) / job.rate * float64(time.Second)))
			time.Sleep(time.Until(due))
		}

		if err := job.transact(client, int(number)); err != nil {
			return err
		}

		job.mutex.Lock()
		job.latencies = append(job.latencies, time.Since(due))
		job.mutex.Unlock()
	}
	return nil
}

// transact reads one row, and overwrites it and a few others.
func (job *steadyLoad) transact(client *txnkv.Client, number int) error {
	key := func(index int) []byte { return rowKey((number*rowsPerTransaction + index) * rowStride % job.rows) }
	txn, err := client.Begin()
	if err != nil {
		return err
	}
	if _, err := txn.Get(context.Background(), key(0)); err != nil {
		return err
	}

	noise := make([]byte, job.rowBytes/2+1)
	for index := range rowsPerTransaction {
		rand.Read(noise)
		if err := txn.Set(key(index), hex.AppendEncode(nil, noise)[:job.rowBytes-len(key(index))]); err != nil {
			return err
		}
	}
	return txn.Commit(context.Background())
}

func (job *steadyLoad) report() error {
	job.mutex.Lock()
	latencies := job.latencies
	job.latencies = nil
	job.mutex.Unlock()

	var p99 time.Duration
	if len(latencies) > 0 {
		slices.Sort(latencies)
		p99 = latencies[len(latencies)*99/100]
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{"transactions": len(latencies), "p99_ms": p99.Seconds() * 1000})
}
