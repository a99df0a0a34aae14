// The commands with which the chaos test reads a cluster.

package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/txnkv"
)

// readTime parses the first argument: a timestamp, or "now".
func readTime(client *txnkv.Client, args []string) (uint64, error) {
	if len(args) == 0 {
		return 0, errors.New(`a timestamp or "now" is required`)
	}
	if args[0] == "now" {
		return client.GetTimestamp(context.Background())
	}
	return strconv.ParseUint(args[0], 10, 64)
}

// dump prints all keys and values at a time as one JSON object, in the notation of the journal.
func dump(client *txnkv.Client, args []string) error {
	ts, err := readTime(client, args)
	if err != nil {
		return err
	}
	state := map[string]string{}
	pairs, err := client.GetSnapshot(ts).Iter(nil, nil)
	for ; err == nil && pairs.Valid(); err = pairs.Next() {
		state[hex.EncodeToString(pairs.Key())] = fingerprint(pairs.Value())
	}
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(state)
}

// commitTimes takes a time and markers in hex. For each marker it prints when it was committed, or 0 if it was not by that time.
func commitTimes(client *txnkv.Client, args []string) error {
	until, err := readTime(client, args)
	if err != nil {
		return err
	}
	for _, text := range args[1:] {
		marker, err := hex.DecodeString(text)
		if err != nil {
			return err
		}
		ts, err := firstVisible(client, marker, until)
		if err != nil {
			return err
		}
		fmt.Println(ts)
	}
	return nil
}

// firstVisible bisects with ordinary reads, which works for every commit protocol because a marker is written only once.
func firstVisible(client *txnkv.Client, marker []byte, until uint64) (uint64, error) {
	isVisible := func(ts uint64) (bool, error) {
		_, err := client.GetSnapshot(ts).Get(context.Background(), marker)
		if tikverr.IsErrNotFound(err) {
			return false, nil
		}
		return err == nil, err
	}
	if visible, err := isVisible(until); !visible {
		return 0, err
	}
	absent, present := markerStart(marker), until
	for present-absent > 1 {
		middle := absent + (present-absent)/2
		visible, err := isVisible(middle)
		if err != nil {
			return 0, err
		}
		if visible {
			present = middle
		} else {
			absent = middle
		}
	}
	return present, nil
}
