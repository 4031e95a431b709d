// Command mailraft-lab runs mailraft's benchmarks and fault injection tests.
// The benchmarks measure throughput, latency and downtime, and the tests check
// that no mail is lost when hosts fail.
//
// Run it from within the source tree, since it builds the mailraft binary under
// test. Use --help to list the commands.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"mailraft/lab/internal/shape"
	"mailraft/member"

	"github.com/urfave/cli/v2"
)

// topologyFlag returns the --shape flag. Use topologyOf to read its value.
func topologyFlag() cli.Flag {
	value := shape.Three
	return &cli.GenericFlag{Name: "shape", Value: &value, Usage: "cluster `TOPOLOGY`: " + shape.Names()}
}

func topologyOf(c *cli.Context) shape.Topology { return *c.Generic("shape").(*shape.Topology) }

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	app := &cli.App{
		Name: "mailraft-lab", Usage: "benchmarks and fault injection tests for mailraft", Version: member.Version, HideHelpCommand: true,
		Commands: []*cli.Command{
			benchCommand(), enduranceCommand(), gapsCommand(), tortureCommand(), partialCommand(), episodeCommand(), powercutCommand(),
			relaySoakCommand(),
		},
	}
	err := app.RunContext(ctx, os.Args)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mailraft-lab:", err)
		os.Exit(1)
	}
}
