// The journal of the workload: lines of JSON, which tests/chaos/journal.py reads.

package main

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
)

const (
	acknowledged = "acknowledged"
	failed       = "failed"
	unknown      = "unknown"
)

// intent is written before a commit begins, so that the journal of a killed client has everything that may have been committed.
type intent struct {
	Start    uint64             `json:"start"`
	Protocol string             `json:"protocol"`
	Marker   string             `json:"marker"`
	Writes   map[string]*string `json:"writes"`
}

// result has the protocol that was really used: client-go falls back from one-phase and async commit by itself.
type result struct {
	Start    uint64 `json:"start"`
	Protocol string `json:"protocol"`
	Outcome  string `json:"outcome"`
	Commit   uint64 `json:"commit"`
	Error    string `json:"error,omitempty"`
}

type journal struct{ file *os.File }

// append makes one unbuffered write, so lines of concurrent workers do not mix.
func (j journal) append(entry any) {
	exitOnError(json.NewEncoder(j.file).Encode(entry))
}

// fingerprint is a short value in hex, or the length and digest of a long one.
func fingerprint(value []byte) string {
	if len(value) <= 16 {
		return hex.EncodeToString(value)
	}
	digest := sha256.Sum256(value)
	return fmt.Sprintf("%d:%x", len(value), digest[:16])
}

func fingerprints(changes writes) map[string]*string {
	entries := map[string]*string{}
	for key, value := range changes {
		var entry *string
		if value != nil {
			entry = new(fingerprint(value))
		}
		entries[hex.EncodeToString([]byte(key))] = entry
	}
	return entries
}
