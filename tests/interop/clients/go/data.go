// The keys and values of the workload.

package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand"
)

// writes maps keys to their new values; nil deletes a key.
type writes map[string][]byte

// TiKV or TiDB give these first bytes a meaning, or they are the bounds of the key space.
var specialBytes = []byte("rrrrqsmtx\x00\xff")

type generator struct {
	*rand.Rand
	// Keys begin with a byte below this one.
	firstBytes int
}

func (g generator) oneIn(n int) bool { return g.Intn(n) == 0 }

func (g generator) firstByte() byte {
	if special := specialBytes[g.Intn(len(specialBytes))]; g.oneIn(3) && int(special) < g.firstBytes {
		return special
	}
	return byte(g.Intn(g.firstBytes))
}

// key draws from a small set, so that keys are often overwritten and deleted.
func (g generator) key(first byte) string {
	key := []byte{first}
	switch {
	case g.oneIn(100):
		key = append(key, bytes.Repeat([]byte{'k'}, []int{1000, 4095, 7000}[g.Intn(3)])...)
	case g.oneIn(3):
		// Around the groups of eight bytes in which TiKV encodes keys, with the bytes that it uses for padding.
		key = append(key, bytes.Repeat([]byte{[]byte{0, 0xff}[g.Intn(2)]}, []int{0, 7, 8}[g.Intn(3)])...)
	default:
		key = fmt.Appendf(key, "eports%02d", g.Intn(4))
	}
	return string(key)
}

func (g generator) value() []byte {
	// Up to 255 bytes are stored in the write record, longer values separately.
	size := []int{0, 1, 8, 40, 255, 256, 1500}[g.Intn(7)]
	if g.oneIn(400) {
		size = 16 << (10 + g.Intn(6))
	}
	value := make([]byte, size)
	g.Read(value)
	// TiKV's change stream takes the last byte of some values for flags.
	if size > 0 && !g.oneIn(10) {
		value[size-1] = 0
	}
	return value
}

func account(first byte) string { return string([]byte{first}) + "/account" }

// marker is a key that only one transaction writes. It reveals a lost transaction even after its other keys were overwritten.
func marker(first byte, start uint64) []byte {
	return binary.BigEndian.AppendUint64(append([]byte{first}, "/txn/"...), start)
}

func markerStart(marker []byte) uint64 { return binary.BigEndian.Uint64(marker[len(marker)-8:]) }
