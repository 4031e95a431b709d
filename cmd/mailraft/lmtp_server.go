package main

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"time"

	"mailraft/deliver/mailbox"

	"github.com/urfave/cli/v2"
)

// mailboxCommand runs a minimal LMTP server that writes to Maildirs. Members can deliver to it on another host, and fail
// over between two of them, without a mailbox server such as Dovecot.
func mailboxCommand() *cli.Command {
	return newCommand("lmtp-server",
		"run a small mailbox server that stores mail in Maildirs\n"+
			"The server is a copy of a mailbox database, with the address lmtp://ADDR.\n"+
			"There is no authentication: only members must be able to connect to ADDR.\n"+
			"To add the address of a user, use \"mailraft directory mailbox add ADDRESS --database NAME\" instead.",
		noArguments.guard(serveMailbox),
		presetFlag("listen", "127.0.0.1:2424", "`ADDR` on which the server listens"),
		requiredFlag("dir", "`DIR` with a Maildir for each mailbox; missing ones are created"))
}

func serveMailbox(c *cli.Context) error {
	dir, err := filepath.Abs(c.String("dir"))
	if err != nil {
		return err
	}
	host, err := os.Hostname()
	if err != nil {
		return err
	}

	l, err := net.Listen("tcp", c.String("listen"))
	if err != nil {
		return err
	}

	log := newLogger("lmtp-server", "info", false)
	s := mailbox.New(mailbox.Options{Dir: dir, Host: host, Logger: log})
	done := make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	log.Info("serving Maildirs by LMTP", "address", l.Addr().String(), "dir", dir)

	<-c.Context.Done()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		return err
	}
	return <-done
}
