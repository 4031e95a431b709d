package main

import (
	"context"
	"fmt"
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
	if _, err := os.Stat(dir); err != nil {
		return fmt.Errorf("cannot use the mail directory: %w; create it, or check that its disk is mounted", err)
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
	log.Info("serving Maildirs over LMTP", "address", l.Addr().String(), "dir", dir)
	return runLMTPServer(c.Context, s, l)
}

// runLMTPServer serves connections from l until ctx is done or l fails, then
// allows up to 30 seconds for a graceful shutdown.
func runLMTPServer(ctx context.Context, s *mailbox.Server, l net.Listener) error {
	ctx, stop := context.WithCancel(ctx)
	done := make(chan error, 1)
	go func() {
		defer stop()
		done <- s.Serve(l)
	}()
	<-ctx.Done()

	closeCtx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := s.Close(closeCtx); err != nil {
		return err
	}
	return <-done
}
