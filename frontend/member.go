package frontend

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/singleflight"

	"mailraft/internal/platform"
)

// This file health-checks the members and relays sessions to them.
//
// A member that's down, or that an administrator has drained (taken out of
// service), must not get new sessions. We therefore query its /readyz endpoint
// before forwarding each session. We also poll in the background, so that
// clients don't have to wait on a member that's already known to be
// unresponsive.

const (
	pollInterval   = time.Second
	connectTimeout = 3 * time.Second  // per step of session setup, before trying the next member
	hangTimeout    = 10 * time.Second // if a poll takes this long, the member's sessions are closed
	// stallTimeout limits the wait for a peer that stops reading, and for the
	// member's last replies once the client has finished sending. It must be
	// longer than mail filters may take.
	stallTimeout = 10 * time.Minute
)

// member tracks the health of a cluster member and our connections to it. If
// several listeners forward to the same member, each has its own instance.
type member struct {
	Member
	log             hclog.Logger
	httpClient      *http.Client
	readyCheck      singleflight.Group
	ready           atomic.Bool  // /readyz succeeded and the SMTP port was reachable at the last poll
	lastLoggedReady atomic.Value // like ready, but nil before the first poll, so that the first result is always logged
	conns           sync.Map     // set of open connections to the member, keyed by *net.TCPConn

	rejectsProxyHeader atomic.Bool // the member's proxy-from setting omits this frontend; set by checkProxyHeader
}

// watchMember returns a new member and polls it in the background. Sessions
// outlive a stopped Frontend and must still be closed if the member hangs, so
// polling continues until ctx is done and no sessions are left.
func watchMember(ctx context.Context, c Member, log hclog.Logger) *member {
	transport := &http.Transport{IdleConnTimeout: time.Minute}
	m := &member{Member: c, log: log.With("member", c.SMTP), httpClient: &http.Client{Transport: transport}}
	go func() {
		for ctx.Err() == nil || m.hasSessions() {
			m.poll(hangTimeout)
			time.Sleep(pollInterval)
		}
	}()
	return m
}

func (m *member) hasSessions() bool {
	for range m.conns.Range {
		return true
	}
	return false
}

// acceptsMail reports whether the member was accepting mail from this frontend
// as of the last poll.
func (m *member) acceptsMail() bool { return m.ready.Load() && !m.rejectsProxyHeader.Load() }

// poll updates m.ready and m.rejectsProxyHeader, and logs any change. If
// /readyz times out, it closes the member's sessions, since their clients would
// otherwise hang for minutes.
func (m *member) poll(timeout time.Duration) {
	err := m.checkReady(timeout)
	isHung := os.IsTimeout(err)
	if err == nil {
		err = m.checkProxyHeader() // before setting m.ready, since the member may have restarted with new settings
	}

	m.ready.Store(err == nil)
	if unchanged := m.lastLoggedReady.Swap(err == nil) == (err == nil); !unchanged {
		m.log.Info("member readiness changed", "ready", err == nil, "error", err)
	}
	if isHung {
		for conn := range m.conns.Range {
			conn.(*net.TCPConn).Close()
		}
	}
}

// checkReady queries the member's /readyz and returns nil if it is accepting mail
// on the port that we forward to.
func (m *member) checkReady(timeout time.Duration) error {
	client := *m.httpClient
	client.Timeout = timeout
	_, port, _ := net.SplitHostPort(m.SMTP)
	resp, err := client.Get("http://" + m.HTTP + "/readyz?port=" + port)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	reason, err := io.ReadAll(io.LimitReader(resp.Body, 1000))
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %q", resp.Status, reason)
	}
	return err
}

// checkReadyForSession is like checkReady, but concurrent callers share one
// request. With a request each, a flood of clients would overwhelm the member's
// HTTP listener, or queue for it until everyone timed out. poll makes its own
// request, so that connectTimeout can't make the member look hung.
func (m *member) checkReadyForSession() error {
	_, err, _ := m.readyCheck.Do("readyz", func() (any, error) { return nil, m.checkReady(connectTimeout) })
	return err
}

// rankMembers returns the members in the order to try them, shuffled within
// each group. None is left out, because the last poll may be out of date.
//
//  1. Ready members at the given site.
//  2. Other ready members.
//  3. Members that weren't ready.
//  4. Members that reject our PROXY header. They report themselves as ready, so
//     tryRelay will forward the client, who gets the member's rejection.
func rankMembers(all []*member, site string) []*member {
	var local, remote, unready, rejecting []*member
	for _, i := range rand.Perm(len(all)) {
		switch m := all[i]; {
		case m.rejectsProxyHeader.Load():
			rejecting = append(rejecting, m)
		case !m.ready.Load():
			unready = append(unready, m)
		case m.Site == site:
			local = append(local, m)
		default:
			remote = append(remote, m)
		}
	}
	return slices.Concat(local, remote, unready, rejecting)
}

// tryRelay proxies sess to the member until it's over. It returns false if the
// member isn't ready or can't be reached. In that case nothing has been read
// from or written to the client, so the caller can try another member.
func (m *member) tryRelay(sess *session) bool {
	client := sess.client
	if m.checkReadyForSession() != nil {
		return false
	}

	conn, err := net.DialTimeout("tcp", m.SMTP, connectTimeout)
	if err == nil {
		defer conn.Close()
		_, err = io.WriteString(conn, proxyHeader(client))
	}
	if err != nil {
		m.log.Warn("cannot connect to a ready member, will try another", "error", err)
		return false
	}

	// The session ends when the member's side does. The caller then closes
	// client, which stops the goroutine below.
	server := conn.(*net.TCPConn)
	m.conns.Store(server, nil)
	defer m.conns.Delete(server)
	// After an eviction, don't wait for the member to notice that the client is gone.
	stop := context.AfterFunc(sess.ctx, func() { server.Close() })
	defer stop()

	go func() {
		sess.copyBytes(server, client)
		_ = server.CloseWrite() // half-close, since the client may still be waiting for replies
		_ = server.SetReadDeadline(time.Now().Add(stallTimeout))
	}()
	sess.copyBytes(client, server)
	return true
}

// copyBytes copies from src to dst until EOF or an error. Unlike io.Copy, it
// sets a deadline for each write, so it won't block forever on a peer that
// stops reading.
func (sess *session) copyBytes(dst, src *net.TCPConn) {
	buffer := make([]byte, 16<<10)
	for {
		n, readErr := src.Read(buffer)
		platform.Acknowledge(src) // we can't tell whether a reply will follow, and the peer may be waiting for the ACK
		sess.recordActivity()
		_ = dst.SetWriteDeadline(time.Now().Add(stallTimeout))
		if _, err := dst.Write(buffer[:n]); err != nil || readErr != nil {
			return
		}
	}
}

// proxyHeader returns the PROXY protocol version 1 header for client.
func proxyHeader(client net.Conn) string {
	from, to := normalizeAddr(client.RemoteAddr()), normalizeAddr(client.LocalAddr())
	family := "TCP6"
	if from.Addr().Is4() {
		family = "TCP4"
	}
	return fmt.Sprintf("PROXY %s %s %s %d %d\r\n", family, from.Addr(), to.Addr(), from.Port(), to.Port())
}

// normalizeAddr converts a TCP address to an AddrPort, removing any IPv6 zone
// and unmapping IPv4-mapped addresses.
func normalizeAddr(addr net.Addr) netip.AddrPort {
	a := addr.(*net.TCPAddr).AddrPort()
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}
