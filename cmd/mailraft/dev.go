package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/admin/console"
	"mailraft/cmd/mailraft/loopback"
	"mailraft/internal/phrase"
)

// devParams shortens two cluster timeouts so that failures are handled within
// seconds. The first is how long before a dead member's messages are taken over
// by the others, and the second is how long before a dead database copy fails
// over.
var devParams = map[string]string{"shadow-resubmit-time-span": "5s", "failover-after": "3s"}

// devCommand returns "dev", which runs a real cluster and a web console on one
// host without any setup. It's useful for trying out mailraft and for testing
// scripts. Package loopback manages the processes.
func devCommand() *cli.Command {
	return newCommand("dev",
		"run a complete local cluster for testing\n"+
			"The members listen on the loopback interface until SIGINT or SIGTERM. Mail for any address in the domain is delivered to\n"+
			"Maildirs in DIR/mail/DB1/a. Copy b of that database stays empty until a failover.\n"+
			"Run it again with the same DIR to reuse the existing data.",
		sessionAction(noArguments, runDev),
		requiredFlag("dir", "`DIR` for data, mail and logs"),
		&cli.IntFlag{Name: "members", Value: 3, Usage: "run `N` members, not counting the witness"},
		&cli.IntFlag{Name: "shards", Value: 1, Usage: "divide the members into `N` shards (experimental)"},
		boolFlag("witness", "also run a witness"),
		boolFlag("frontend", "also run a frontend, on the next port after the members' SMTP ports"),
		&cli.IntFlag{
			Name:  "smtp-port",
			Value: 2525,
			Usage: "SMTP `PORT` of the first member; the others use consecutive ports",
		},
		flagWithDefault("domain", "example.test", "`DOMAIN` to accept mail for"),
		outputFlag(outputTable, outputJSON))
}

// runDev starts the cluster, prints how to use it, and serves the web console
// until the user interrupts it.
func runDev(s *session) error {
	n, shards := s.Int("members"), s.Int("shards")
	if shards < 1 || n < shards || n%shards != 0 {
		return usageError("--members %d: must be a multiple of the number of shards (%d)", n, shards)
	}

	dir, err := filepath.Abs(s.String("dir"))
	if err != nil {
		return err
	}

	cluster, err := loopback.Start(s.ctx, loopback.Options{
		Dir:      dir,
		Members:  n,
		Shards:   shards,
		Witness:  s.Bool("witness"),
		SMTPPort: s.Int("smtp-port"),
		Domain:   s.String("domain"),
		Frontend: s.Bool("frontend"),
		// Give DB1 a second copy, b, to fail over to.
		StandbyCopy:  true,
		Params:       devParams,
		StartTimeout: 2 * time.Minute,
	})
	if err != nil {
		return err
	}
	defer cluster.Stop()

	if err := writeDevEnv(cluster); err != nil {
		return err
	}
	description, err := cluster.Describe(s.ctx)
	if err != nil {
		return err
	}
	infoOut := s.screen
	if s.output == outputJSON {
		infoOut = s.errs // s.screen is standard output, which must remain valid JSON
		err = json.NewEncoder(s.rawOut).Encode(description)
	} else {
		err = describeDev(s.rawOut, dir, description)
	}
	if err != nil {
		return err
	}

	for _, m := range cluster.Members {
		go reportExit(s.ctx, infoOut, m)
	}

	l, err := console.Listen(0) // any free port
	if err != nil {
		return err
	}
	var clients []*api.Client
	for _, m := range description.Members {
		clients = append(clients, api.NewClient(m.Socket))
	}
	return serveConsole(s.ctx, l, infoOut, console.Config{Clients: clients})
}

// reportExit waits for m to exit and, unless we're shutting down, prints how to
// restart it. We don't restart it automatically, since the user may have killed
// it to watch a takeover.
func reportExit(ctx context.Context, w screen, m *loopback.Member) {
	<-m.Done()
	if ctx.Err() == nil {
		w.printf("%s exited; see its log at %s. To restart it, run this in another terminal:\n  %s\n",
			m.Name, m.LogFile(), phrase.ShellCommand("mailraft serve --config", m.Config))
	}
}

// writeDevEnv writes a shell script, "env", that points the mailraft command at
// this cluster. The script uses the running executable's path, since that isn't
// in $PATH under "go run".
func writeDevEnv(b *loopback.Boundary) error {
	text := fmt.Sprintf("%s\nmailraft() { %s \"$@\"; }\nunset MAILRAFT_ADDR\n",
		phrase.ShellCommand("export", "MAILRAFT_SOCKET="+b.Members[0].Socket), phrase.ShellCommand("command", b.Exe))
	return os.WriteFile(filepath.Join(b.Dir, "env"), []byte(text), 0o600)
}

// describeDev prints each process's addresses and some commands to try.
func describeDev(w io.Writer, dir string, d loopback.Description) error {
	t := newTable(w, "member\tpid\tsmtp\thealth\tsocket")
	addServer := func(name string, s loopback.ServerDescription) {
		if s.Witness {
			s.SMTP = "-"
		}
		t.addRow(name, s.PID, s.SMTP, "http://"+s.HTTP+"/readyz", orDash(s.Socket))
	}

	for _, m := range d.Members {
		addServer(m.Name, m)
	}
	if d.Frontend != nil {
		addServer("frontend", *d.Frontend)
	}
	if err := t.Flush(); err != nil {
		return err
	}

	_, err := fmt.Fprintf(w, `
In another terminal:  %s && . ./env
Send a message:       echo 'Subject: Hello' | curl -sS -T - smtp://%s --mail-rcpt alice@%s
Show its history:     mailraft message show --state all
Resubmit it:          mailraft resubmit add --database DB1 --allow-duplicates --watch
Fail over to copy b:  mailraft database activate DB1 --copy b
See the mail arrive:  grep -r Subject mail

These commands connect to m1. If you kill it, use --socket to select another member.
Press Ctrl-C to stop the cluster.
`, phrase.ShellCommand("cd", dir), d.Members[0].SMTP, d.Domain)
	return err
}
