package member

import (
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"mailraft/admin/api"
	"mailraft/cluster/enroll"
	"mailraft/cluster/port"
	"mailraft/member/boundary"
	"mailraft/member/formation"

	"github.com/hashicorp/go-hclog"
)

// askWithSecret sends r to h, as anyone who has the join secret can.
func (c *formingCluster) askWithSecret(h *formingHost, r enroll.Request) (enroll.Response, error) {
	c.t.Helper()
	cfg := c.config(h)
	secret, err := cfg.Cluster.JoinSecret()
	if err != nil {
		c.t.Fatal(err)
	}
	conn, err := port.DialAnonymous(c.ctx, h.addr)
	if err != nil {
		return enroll.Response{}, err
	}
	return enroll.Ask(c.ctx, conn, secret, r)
}

// listenForJoins calls serve with a listener at h's address. It's closed when the test ends.
func (c *formingCluster) listenForJoins(h *formingHost, serve func(net.Listener)) {
	c.t.Helper()
	credentials, err := boundary.AnonymousCredentials()
	if err != nil {
		c.t.Fatal(err)
	}
	p, err := port.Listen(port.Config{Addr: h.addr, Credentials: func() port.Credentials { return credentials }})
	if err != nil {
		c.t.Fatal(err)
	}

	l := p.Listener(port.Join)
	var serving sync.WaitGroup
	serving.Go(func() { serve(l) })
	c.t.Cleanup(func() { p.Close(); serving.Wait() })
}

// A waiting host gives its report to anyone who has the secret.
func TestReportDoesNotLetAnotherHostJoin(t *testing.T) {
	c := newFormingCluster(t, 4)
	c.writeConfigs(3, "")
	c.form()
	c.writeConfigs(4, "")
	waiting := c.hosts[3]
	cfg := c.config(waiting)
	c.listenForJoins(waiting, formation.NewCandidate(cfg.WithCurrentMembers, port.DialAnonymous, hclog.NewNullLogger()).Serve)

	var answer enroll.Response
	c.until("the waiting host reports", func() bool {
		answer, _ = c.askWithSecret(waiting, enroll.Request{Expected: &enroll.Expected{IsInquiry: true}})
		return answer.Report != nil
	})
	thief := cfg
	thief.Dir, thief.Cluster.Advertise = t.TempDir(), freeAddr(t)
	c.until("the thief is recognized", func() bool {
		_, err := boundary.JoinWith(thief, func(r enroll.Request) (enroll.Response, error) {
			r.Expected = &enroll.Expected{Nonce: answer.Report.Process}
			return c.askWithSecret(c.hosts[0], r)
		})
		if err == nil {
			t.Fatal("the thief joined in place of the waiting host")
		}
		return strings.Contains(err.Error(), "found another host named m4")
	})
}

// An attacker has the revoked secret, and poses as a member at a listed address.
func TestRejectedHostDoesNotAskAnImpostor(t *testing.T) {
	c := newFormingCluster(t, 5)
	c.writeConfigs(3, "")
	c.form()
	c.post("/v1/join-secret/revoke", &api.ChangeRequest{})
	c.awaitWarning("was revoked")
	c.writeConfigs(5, "")

	cfg := c.config(c.hosts[3])
	report := &enroll.Report{Name: cfg.Name, Cluster: cfg.Cluster.Name, Boundary: c.any().id.Boundary, HasQuorum: true}
	var requests atomic.Int64
	c.listenForJoins(c.hosts[3], func(l net.Listener) {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			_ = enroll.Serve(conn, cfg.Cluster.JoinSecret, func(r enroll.Request) enroll.Response {
				if r.Expected.IsInquiry {
					return enroll.Response{Report: report}
				}
				requests.Add(1)
				return enroll.Response{Error: "the impostor was asked"}
			})
			conn.Close()
		}
	})

	// On a busy machine, all three members may time out before one of them rejects the host.
	for range 3 {
		c.serve(c.hosts[4])
		c.awaitReason(c.hosts[4], "the join secret was revoked")
		c.hosts[4].stop()
		if requests.Swap(0) == 0 {
			return
		}
	}
	t.Error("the host asked the impostor after the cluster had rejected it")
}

// Only the cluster's own decision ends an attempt, not one member's outdated file.
func TestHostJoinsThroughAMemberThatListsIt(t *testing.T) {
	c := newFormingCluster(t, 4)
	c.writeConfigs(3, "")
	c.form()
	outdated := c.config(c.hosts[0]).Text
	c.writeConfigs(4, "")
	c.writeFile(filepath.Join(c.hosts[0].dir, "mailraft.toml"), outdated)
	c.serve(c.hosts[3])
	c.awaitVoters(c.hosts...)
}
