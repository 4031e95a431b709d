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
)

// A member that is drained or dead must get no new session, so the front end asks its /readyz before each one. It also
// polls the members, so that clients do not wait for a member that is known to be silent.

const (
	pollInterval  = time.Second
	answerTimeout = 3 * time.Second  // for a new session, until the next member is tried
	hangTimeout   = 10 * time.Second // for a poll, until the sessions of the member are closed
	stallTimeout  = 10 * time.Minute // for a side that reads nothing; longer than mail filters may take
)

// member is a member as one listener sees it.
type member struct {
	Member
	log    hclog.Logger
	health *http.Client
	ready  atomic.Bool  // result of the last poll
	logged atomic.Value // readiness that was logged last; nil before the first poll
	conns  sync.Map     // has the *net.TCPConn of each session as a key

	refusesHeader atomic.Bool // the member does not have this front end in proxy-from; see header.go
}

// watchMember returns a member that is polled until ctx and its last session have ended.
func watchMember(ctx context.Context, c Member, log hclog.Logger) *member {
	const connsMax = 4 // so that a flood of clients does not fill the HTTP listener of the member
	transport := &http.Transport{MaxConnsPerHost: connsMax, MaxIdleConnsPerHost: connsMax, IdleConnTimeout: time.Minute}
	m := &member{Member: c, log: log.With("member", c.SMTP), health: &http.Client{Transport: transport}}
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

// acceptsMail reports whether the last poll has found that the member accepts mail from this front end.
func (m *member) acceptsMail() bool { return m.ready.Load() && !m.refusesHeader.Load() }

// poll updates what is known about the member. It closes the sessions of a member that hangs, because their clients
// would wait for minutes.
func (m *member) poll(timeout time.Duration) {
	err := m.askReady(timeout)
	if err == nil {
		m.checkHeader() // before the member counts as ready, because it may have restarted with other settings
	}

	m.ready.Store(err == nil)
	if isKnown := m.logged.Swap(err == nil) == (err == nil); !isKnown {
		m.log.Info("member readiness changed", "ready", err == nil, "error", err)
	}
	if os.IsTimeout(err) {
		for conn := range m.conns.Range {
			conn.(*net.TCPConn).Close()
		}
	}
}

// askReady returns nil if the member accepts mail now.
func (m *member) askReady(timeout time.Duration) error {
	client := *m.health
	client.Timeout = timeout
	answer, err := client.Get("http://" + m.HTTP + "/readyz")
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	reason, err := io.ReadAll(io.LimitReader(answer.Body, 1000))
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %q", answer.Status, reason)
	}
	return err
}

// rankMembers returns the members in the order in which a client tries them: the ready ones of the site, the other
// ready ones, and the rest, which may have become ready since the last poll. Members that refuse the PROXY header
// come last. Equal members are in random order.
func rankMembers(all []*member, site string) []*member {
	var near, far, unready, refusing []*member
	for _, i := range rand.Perm(len(all)) {
		switch m := all[i]; {
		case m.refusesHeader.Load():
			refusing = append(refusing, m)
		case !m.ready.Load():
			unready = append(unready, m)
		case m.Site == site:
			near = append(near, m)
		default:
			far = append(far, m)
		}
	}
	return slices.Concat(near, far, unready, refusing)
}

// relay passes bytes in both directions until the member ends the session. It returns false if the member
// has not taken the client, who can then try another member.
func (m *member) relay(client *net.TCPConn) bool {
	if m.askReady(answerTimeout) != nil {
		return false
	}

	conn, err := net.DialTimeout("tcp", m.SMTP, answerTimeout)
	if err == nil {
		defer conn.Close()
		_, err = io.WriteString(conn, proxyHeader(client))
	}
	if err != nil {
		m.log.Warn("cannot connect to a ready member, will try another", "error", err)
		return false
	}

	server := conn.(*net.TCPConn)
	m.conns.Store(server, nil)
	defer m.conns.Delete(server)

	go func() {
		passBytes(server, client)
		_ = server.CloseWrite() // the client may still wait for replies
		_ = server.SetReadDeadline(time.Now().Add(stallTimeout))
	}()
	passBytes(client, server)
	return true
}

// passBytes copies until from ends or to fails. io.Copy would wait for ever for a client that does not read.
func passBytes(to, from *net.TCPConn) {
	buffer := make([]byte, 16<<10)
	for {
		n, readErr := from.Read(buffer)
		_ = to.SetWriteDeadline(time.Now().Add(stallTimeout))
		if _, err := to.Write(buffer[:n]); err != nil || readErr != nil {
			return
		}
	}
}

// proxyHeader returns the line that names the client, in version 1 of the PROXY protocol.
func proxyHeader(client net.Conn) string {
	from, to := plainAddress(client.RemoteAddr()), plainAddress(client.LocalAddr())
	family := "TCP6"
	if from.Addr().Is4() {
		family = "TCP4"
	}
	return fmt.Sprintf("PROXY %s %s %s %d %d\r\n", family, from.Addr(), to.Addr(), from.Port(), to.Port())
}

// plainAddress returns a TCP address without a zone, and with IPv4 in its own form.
func plainAddress(addr net.Addr) netip.AddrPort {
	a := addr.(*net.TCPAddr).AddrPort()
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}
