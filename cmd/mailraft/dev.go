package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"text/tabwriter"
	"time"

	"mailraft/admin/api"
	"mailraft/admin/console"
	"mailraft/cmd/mailraft/loopback"

	"github.com/urfave/cli/v2"
)

// devParams shorten timeouts, so that takeover and failover can be seen in seconds.
var devParams = map[string]string{"shadow-resubmit-time-span": "5s", "failover-after": "3s"}

func devCommand() *cli.Command {
	return &cli.Command{
		Name:  "dev",
		Usage: "run a complete boundary on this host, for experiments",
		Description: "The members listen on the loopback interface until SIGINT or SIGTERM. Every address of the domain is a mailbox, and mail is delivered to\n" +
			"Maildirs in DIR/mail. If you start it again with the same DIR, it continues with the old data.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "dir", Required: true, Usage: "`DIR` for data, mail and logs"},
			&cli.IntFlag{Name: "members", Value: 3, Usage: "number `N` of members: 1, 3 or 5"},
			boolFlag("front-end", "run a front end too, on the port after those of the members"),
			&cli.IntFlag{Name: "smtp-port", Value: 2525, Usage: "SMTP `PORT` of the first member; the others use the following ports"},
			&cli.StringFlag{Name: "domain", Value: "example.test", Usage: "`DOMAIN` for which mail is accepted"},
			outputFlag("table", "json"),
		},
		Action: runDev,
	}
}

func runDev(c *cli.Context) error {
	n := c.Int("members")
	if n != 1 && n != 3 && n != 5 {
		return usageError("--members %d: want 1, 3 or 5", n)
	}
	dir, err := filepath.Abs(c.String("dir"))
	if err != nil {
		return err
	}
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	b, err := loopback.Start(c.Context, loopback.Options{Exe: exe, Dir: dir, Members: n, SMTPPort: c.Int("smtp-port"),
		Domain: c.String("domain"), FrontEnd: c.Bool("front-end"), Params: devParams, Wait: 2 * time.Minute})
	if err != nil {
		return err
	}
	defer b.Stop()
	d, err := b.Describe(c.Context)
	if err != nil {
		return err
	}
	if c.String("output") == "json" {
		err = json.NewEncoder(c.App.Writer).Encode(d)
	} else {
		err = describeDev(c, d)
	}
	if err != nil {
		return err
	}
	return serveDevConsole(c, d)
}

// serveDevConsole runs a console for all members until the command is interrupted.
func serveDevConsole(c *cli.Context, d loopback.Description) error {
	l, err := console.Listen(0)
	if err != nil {
		return err
	}
	var clients []*api.Client
	for _, m := range d.Members {
		clients = append(clients, api.NewClient(m.Socket))
	}
	out := c.App.Writer
	if c.String("output") == "json" {
		out = c.App.ErrWriter
	}
	return serveConsole(c.Context, l, out, console.Config{Clients: clients})
}

func describeDev(c *cli.Context, d loopback.Description) error {
	w := tabwriter.NewWriter(c.App.Writer, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "MEMBER\tPID\tSMTP\tHEALTH\tSOCKET")
	for _, m := range d.Members {
		fmt.Fprintf(w, "%s\t%d\t%s\thttp://%s/readyz\t%s\n", m.Name, m.PID, m.SMTP, m.HTTP, m.Socket)
	}
	if f := d.FrontEnd; f != nil {
		fmt.Fprintf(w, "front end\t%d\t%s\thttp://%s/readyz\t%s\n", f.PID, f.SMTP, f.HTTP, f.Socket)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	first := d.Members[0]
	_, err := fmt.Fprintf(c.App.Writer, "\nSend a message:    swaks --server %s --to alice@%s\nLook at it:        export MAILRAFT_SOCKET=%s; mailraft message list --state all\nStop the boundary: Ctrl-C\n",
		first.SMTP, d.Domain, first.Socket)
	return err
}
