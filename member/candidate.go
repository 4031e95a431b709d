package member

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"mailraft/admin"
	"mailraft/cluster/port"
	"mailraft/internal/files"
	"mailraft/member/boundary"
	"mailraft/member/config"
	"mailraft/member/formation"

	"github.com/hashicorp/go-hclog"
)

// A Candidate takes a Member's place while a host waits to form or join a cluster
// on its own (see package formation). It answers on the cluster port, the health
// port and the admin socket, but doesn't listen for SMTP.
type Candidate struct {
	clusterPort   *port.Port
	httpListeners *admin.Listeners
	restart       chan error
	cancel        context.CancelFunc
	work          sync.WaitGroup
}

// StartCandidate starts a Candidate. It returns nil if there's nothing to wait
// for, in which case the caller should call [Start] right away.
func StartCandidate(cfg config.Config, log hclog.Logger) (*Candidate, error) {
	host := formation.NewCandidate(cfg.WithCurrentMembers, port.DialAnonymous, log.Named("formation"))
	if !host.MustWait(context.Background()) {
		return nil, nil
	}

	if err := files.MakeDir(cfg.Dir); err != nil {
		return nil, err
	}
	credentials, err := boundary.AnonymousCredentials()
	if err != nil {
		return nil, err
	}
	c := &Candidate{restart: make(chan error, 1)}
	c.clusterPort, err = port.Listen(port.Config{Addr: cfg.Cluster.Listen, Credentials: func() port.Credentials { return credentials }})
	if err != nil {
		return nil, fmt.Errorf("open cluster port %s: %w", cfg.Cluster.Listen, err)
	}

	c.httpListeners = &admin.Listeners{Go: c.work.Go, Logger: log}
	c.httpListeners.AddSocket(cfg.Socket, admin.WaitingAPI(host.Reason))
	c.httpListeners.AddHealth(cfg.HTTP.Listen, admin.WaitingHealth())
	for _, fault := range c.httpListeners.Open() {
		log.Error("cannot report why this host is waiting", "error", fault.Text)
	}

	var ctx context.Context
	ctx, c.cancel = context.WithCancel(context.Background())
	inquiries := c.clusterPort.Listener(port.Join)
	c.work.Go(func() { host.Serve(inquiries) })
	c.work.Go(func() {
		if host.Run(ctx) {
			c.restart <- errors.New("this host is ready to run as a member")
		}
	})
	return c, nil
}

// Restart returns a channel that receives a value when it's time to stop the
// candidate and start a member.
func (c *Candidate) Restart() <-chan error { return c.restart }

// Stop closes the candidate's ports and waits for it to finish.
func (c *Candidate) Stop() {
	c.cancel()
	_ = c.clusterPort.Close() // nothing was written to it that could be lost
	c.httpListeners.Close(httpShutdownTimeout)
	c.work.Wait()
}
