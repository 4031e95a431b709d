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

// lmtpServerCommand returns "lmtp-server", which runs a minimal LMTP server
// that writes to Maildirs. It allows remote delivery and failover without a
// full mailbox server such as Dovecot.
func lmtpServerCommand() *cli.Command {
	return newCommand("lmtp-server",
		"run a minimal LMTP server that delivers to Maildirs\n"+
			"Use it as a database copy, with the address lmtp://ADDR.\n"+
			"There is no authentication, so make sure that only members can connect to ADDR.\n"+
			"To add a user's address, use \"mailraft directory mailbox add ADDRESS --database NAME\" instead.",
		noArguments.checkBefore(serveLMTP),
		flagWithDefault("listen", "127.0.0.1:2424", "`ADDR` to listen on"),
		requiredFlag("dir", "`DIR` containing one Maildir per mailbox; Maildirs are created as needed"))
}

func serveLMTP(c *cli.Context) error {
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

	log := newLogger("lmtp-server", "info", false /* asJSON */)
	s := mailbox.New(mailbox.Options{Dir: dir, Host: host, Logger: log})
	done := make(chan error, 1)
	go func() { done <- s.Serve(l) }()
	log.Info("serving Maildirs over LMTP", "address", l.Addr().String(), "dir", dir)

	// Serve until we're interrupted, then allow up to 30 seconds for a graceful
	// shutdown.
	<-c.Context.Done()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		return err
	}
	return <-done
}
