// What the workload changes in the requests of client-go.

package main

import (
	"bytes"
	"context"
	"math/rand"
	"time"

	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
)

// TiKV accepts empty values and other clients write them, but client-go does not. This placeholder is removed on the way.
var emptyValue = []byte("placeholder of an empty value")

type transport struct{ tikv.Client }

func (t transport) SendRequest(ctx context.Context, addr string, request *tikvrpc.Request, timeout time.Duration) (*tikvrpc.Response, error) {
	switch request.Type {
	case tikvrpc.CmdPrewrite:
		for _, mutation := range request.Prewrite().Mutations {
			removePlaceholder(&mutation.Value)
		}
		defer sometimesStall()
	case tikvrpc.CmdFlush:
		for _, mutation := range request.Flush().Mutations {
			removePlaceholder(&mutation.Value)
		}
	case tikvrpc.CmdCommit:
		sometimesStall()
		defer sometimesStall()
	}
	return t.Client.SendRequest(ctx, addr, request, timeout)
}

func removePlaceholder(value *[]byte) {
	if bytes.Equal(*value, emptyValue) {
		*value = nil
	}
}

// orderly turns off stalled and abandoned transactions.
var orderly bool

// sometimesStall keeps transactions half done, so that flushes and faults meet them in each phase.
func sometimesStall() {
	if !orderly && rand.Intn(50) == 0 {
		time.Sleep(time.Duration(rand.Intn(4000)) * time.Millisecond)
	}
}
