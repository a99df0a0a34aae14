// A client of TiKV that shares no code with tikv-pitr: client-go COMMAND PD [ARGUMENTS].
package main

import (
	"fmt"
	"os"

	"github.com/pingcap/log"
	"github.com/tikv/client-go/v2/txnkv"
	"go.uber.org/zap"
)

var commands = map[string]func(*txnkv.Client, []string) error{
	"read":         answerReads,
	"workload":     runWorkload,
	"dump":         dump,
	"commit-times": commitTimes,
	"load":         load,
	"split":        split,
	"steady":       steady,
	"digest":       digest,
	"bank":         bank,
}

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "error", err)
		os.Exit(1)
	}
}

func main() {
	if len(os.Args) < 3 || commands[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: client-go read|workload|dump|commit-times|load|split|steady|digest|bank PD [ARGUMENTS]")
		os.Exit(2)
	}
	log.ReplaceGlobals(zap.NewNop(), &log.ZapProperties{Level: zap.NewAtomicLevel()})
	client, err := txnkv.NewClient(os.Args[2:3])
	exitOnError(err)
	exitOnError(commands[os.Args[1]](client, os.Args[3:]))
}
