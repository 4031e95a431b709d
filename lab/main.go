// Command mailraft-lab is for the development of mailraft: it measures how fast
// mailraft accepts mail, and tests that no mail is lost while its hosts fail.
// Run it in the source tree, because it compiles the mailraft binary that it
// starts.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"mailraft/lab/shape"
	"mailraft/member"

	"github.com/urfave/cli/v2"
)

// shapeFlag returns the flag "shape", which shapeOf reads.
func shapeFlag() cli.Flag {
	value := shape.Three
	return &cli.GenericFlag{Name: "shape", Value: &value, Usage: "cluster `TOPOLOGY`: " + shape.Names()}
}

func shapeOf(c *cli.Context) shape.Shape { return *c.Generic("shape").(*shape.Shape) }

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	app := &cli.App{
		Name: "mailraft-lab", Usage: "benchmarks and fault injection tests for mailraft", Version: member.Version, HideHelpCommand: true,
		Commands: []*cli.Command{
			benchCommand(), enduranceCommand(), gapsCommand(), tortureCommand(), partialCommand(), episodeCommand(), powercutCommand(),
		},
	}
	err := app.RunContext(ctx, os.Args)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mailraft-lab:", err)
		os.Exit(1)
	}
}
