package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"mailraft/admin/api"
	"mailraft/frontend"
	"mailraft/internal/mail"

	"github.com/urfave/cli/v2"
)

const (
	defaultFrontendSocket = "/var/lib/mailraft-frontend/frontend.sock"
	frontendConfig        = "/etc/mailraft-frontend/frontend.toml" // of the service
	frontendService       = "mailraft-frontend"
)

// frontendCommand runs and controls a front end: an SMTP server that stores no mail, and passes each transaction to a
// member. It has its own configuration file and its own socket, so these commands do not ask a member.
func frontendCommand() *cli.Command {
	file := &cli.StringFlag{Name: "config", Usage: "configuration `FILE` of the front end", TakesFile: true}
	required := *file
	required.Required = true
	return &cli.Command{
		Name:  "frontend",
		Usage: "run or manage a front end, which passes mail to the members",
		Description: "Without a subcommand, it runs the front end until SIGINT or SIGTERM. SIGHUP reloads the configuration.\n" +
			"The subcommands find a running front end by --socket, $MAILRAFT_FRONTEND_SOCKET or " + defaultFrontendSocket + ".\n" +
			example("mailraft frontend --config "+frontendConfig),
		Flags:  []cli.Flag{file},
		Action: runFrontend,
		Subcommands: []*cli.Command{
			{
				Name:        "join",
				Usage:       "give this front end access to a boundary",
				ArgsUsage:   "HOST:PORT",
				Description: joinDescription,
				Flags:       []cli.Flag{&required, tokenFlag},
				Action:      joinFrontend,
			},
			{
				Name:        "status",
				Usage:       "show the state of the front end and its members",
				Flags:       frontendFlags(),
				Action:      askFrontend(showFrontendStatus),
				Description: "Exit code: 0 if the front end accepts mail, otherwise 1.",
			},
			{
				Name:   "drain",
				Usage:  "reject new sessions and transactions until undrain",
				Flags:  frontendFlags(),
				Action: askFrontend(drainFrontend),
			},
			{Name: "undrain", Usage: "accept sessions again", Flags: frontendFlags(), Action: askFrontend(drainFrontend)},
		},
	}
}

func runFrontend(c *cli.Context) error {
	if c.NArg() > 0 || c.String("config") == "" {
		return usageError("missing --config FILE or a subcommand; see: mailraft frontend --help")
	}
	setGarbageCollection(noMemoryLimit)
	sockets, err := inheritSockets()
	if err != nil {
		return err
	}
	load := func() (frontend.Config, error) { return frontend.Load(c.String("config")) }
	reload := func() (frontend.Config, error) {
		cfg, err := load()
		if err == nil {
			err = cfg.SMTP.Check()
		}
		return cfg, err
	}
	err = runDaemon(c.Context, load, reload, func(cfg frontend.Config) (daemon, error) {
		log := newLogger(cfg.Name, cfg.LogLevel, cfg.LogJSON)
		cfg.Sockets = sockets
		f, err := frontend.Start(cfg, log)
		if errors.Is(err, frontend.ErrNoIdentity) || errors.Is(err, frontend.ErrForeign) {
			return daemon{}, configurationError(err)
		}
		if err != nil {
			return daemon{}, err
		}
		ready := make(chan struct{}) // it accepts connections at once, whether members run or not
		close(ready)
		return daemon{stop: f.Stop, ready: ready, closedPorts: f.ClosedPorts, log: log}, nil
	})
	if err != nil {
		return err
	}
	return leaveSockets(sockets)
}

// joinFrontend exchanges a token for the certificate with which this front end connects to the members.
func joinFrontend(c *cli.Context) error {
	cfg, err := frontend.Load(c.String("config"))
	if err != nil {
		return configurationError(err)
	}
	if err := useRightsOfOwner(cfg.Dir); err != nil {
		return err
	}
	token, err := readToken(c)
	if err != nil {
		return err
	}
	boundary, err := frontend.Join(c.Context, cfg, c.Args().First(), token)
	if err != nil {
		return err
	}
	start := mail.ShellCommand("mailraft frontend --config", c.String("config"))
	if c.String("config") == frontendConfig && hasUnit(frontendService) {
		start = "systemctl enable --now " + frontendService
	}
	fmt.Fprintf(c.App.Writer, "front end %s has access to boundary %s. Start it:\n\n  %s\n", cfg.Name, boundary, start)
	return nil
}

// frontendFlags returns the flags of a command that sends requests to a front end.
func frontendFlags() []cli.Flag {
	usage := "`PATH` of the front end's socket; default: $MAILRAFT_FRONTEND_SOCKET, or " + defaultFrontendSocket
	return []cli.Flag{outputFlag(outputTable, outputJSON), &cli.StringFlag{Name: "socket", Category: flagsConnection, Usage: usage}}
}

// askFrontend returns the action of a command that sends requests to a front end.
// See askMember.
func askFrontend(f func(*session) error) cli.ActionFunc {
	return expect(noArguments, func(c *cli.Context) error {
		socket := cmp.Or(c.String("socket"), os.Getenv("MAILRAFT_FRONTEND_SOCKET"), defaultFrontendSocket)
		client := api.NewClient(socket)
		defer client.Close()
		err := f(newSession(c, client))
		if errors.Is(err, api.ErrUnreachable) && !errors.Is(err, fs.ErrPermission) {
			return exit{exitUnreachable, fmt.Errorf("no front end answers at %s; is it running? "+
				"Set --socket PATH or MAILRAFT_FRONTEND_SOCKET if its socket is elsewhere", socket)}
		}
		return err
	})
}

func showFrontendStatus(s *session) error {
	st, err := get[frontend.Status](s, apiPath("frontend"), nil)
	if err == nil {
		err = printFrontend(s, st)
	}
	if err == nil && st.State != frontend.StateReady {
		return exit{code: exitFailed}
	}
	return err
}

// drainFrontend is the action of both "drain" and "undrain".
func drainFrontend(s *session) error {
	st, err := post[frontend.Status](s, apiPath("frontend", s.Command.Name), struct{}{})
	if err != nil {
		return err
	}
	return printFrontend(s, st)
}

func printFrontend(s *session, st frontend.Status) error {
	return printDocument(s, st, string(st.State), func(w io.Writer) {
		state := string(st.State)
		if st.Reason != "" {
			state += " (" + st.Reason + ")"
		}
		fmt.Fprintf(w, "%s is %s, up %s: %s, %s, %s accepted\n\n", st.Name, state, shortDuration(st.Uptime.Std()),
			countItems(st.Sessions, "session"), countItems(st.Transactions, "transaction"), countItems(st.Received, "message"))
		for _, fault := range st.Faults {
			fmt.Fprintln(w, localizeSentence(fault))
		}
		t := newTable(w, "member\tsite\taccepts mail\ttransactions\tfrom others\tstreams\tmessages\taddress\tnote")
		for _, m := range st.Members {
			accepts := "yes"
			if !m.Ready {
				accepts = "no"
			}
			t.addRow(m.Name, orDash(m.Site), accepts, fmt.Sprint(m.Transactions), fmt.Sprint(m.OtherTransactions),
				fmt.Sprint(m.Streams), fmt.Sprint(m.HandedOver), m.Address, m.Reason)
		}
		t.Flush()
	})
}
