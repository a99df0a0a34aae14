// Reads a dashboard as Grafana's own types have it: whatever a panel asks for that Grafana does not know is an error.
package main

import (
	"fmt"
	"os"

	"github.com/grafana/grafana-foundation-sdk/go/cog/plugins"
	"github.com/grafana/grafana-foundation-sdk/go/dashboard"
)

func main() {
	if err := check(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func check(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	// Without them the options of a panel are not looked at.
	plugins.RegisterDefaultPlugins()
	read := dashboard.Dashboard{}
	// Both return a list of errors, which is no nil where it is empty.
	for _, wrong := range []error{read.UnmarshalJSONStrict(text), read.Validate()} {
		if wrong != nil && wrong.Error() != "" {
			return wrong
		}
	}
	return nil
}
