//go:build e2e

package member

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
	"mailraft/member/boundary"
	"mailraft/member/config"

	"github.com/hashicorp/go-hclog"
)

// BenchmarkDeadDestination measures how much a backlog of 10,000 messages for a
// dead next hop slows down delivery to another destination. It compares the
// delivery rate with the backlog's queue active and suspended. The ratio should
// be at least 0.8.
func BenchmarkDeadDestination(b *testing.B) {
	for _, bad := range []struct {
		name  string
		serve func(*testing.B) string
	}{{"refusing", refusing}, {"silent", silent}, {"tarpit", tarpit}} {
		b.Run(bad.name, func(b *testing.B) {
			s := newBenchBoundary(b, bad.serve(b))
			s.submit("bad.test", 10_000)
			var with, without []float64
			for b.Loop() {
				without = append(without, s.rate(true))
				with = append(with, s.rate(false))
			}
			if s.m.deliverer.Counts().Delivered == 0 || s.attempts() == 0 {
				b.Fatal("no delivery to the dead next hop was attempted")
			}
			ratios := make([]float64, len(with))
			for i := range with {
				ratios[i] = with[i] / without[i]
			}
			b.ReportMetric(median(ratios), "ratio")
			b.ReportMetric(median(without), "msg/s-without")
			b.ReportMetric(median(with), "msg/s-with")
			b.ReportMetric(0, "ns/op")
		})
	}
}

func median(v []float64) float64 {
	v = slices.Sorted(slices.Values(v))
	return v[len(v)/2]
}

// benchBoundary is a single-member cluster with one live and one dead destination.
type benchBoundary struct {
	b    *testing.B
	ctx  context.Context
	m    *Member
	bad  string // the dead destination's queue
	took atomic.Int64
}

const roundMessages = 1500

func newBenchBoundary(b *testing.B, bad string) *benchBoundary {
	ctx, cancel := context.WithTimeout(b.Context(), 10*time.Minute)
	b.Cleanup(cancel)
	s := &benchBoundary{b: b, ctx: ctx, bad: "relay/smtp://" + bad}
	c := config.Config{Name: "m1", Hostname: "m1.example.test", Dir: filepath.Join(b.TempDir(), "1")}
	c.SMTP.Listen, c.Cluster.Listen, c.HTTP.Listen, c.Disk.MinSpace = freeAddr(b), freeAddr(b), freeAddr(b), "1MiB"
	if err := c.Complete(); err != nil {
		b.Fatal(err)
	}
	if _, err := boundary.Init(c, "test", map[string]string{"min-voters": "1", "reject-message-on-shadow-failure": "false"}); err != nil {
		b.Fatal(err)
	}
	m, err := Start(c, hclog.NewNullLogger(), func(err error) { panic(err) })
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(m.Stop)
	s.m = m
	for m.queue.Ready() != nil {
		s.pause("ready")
	}
	s.propose(command.KindDatabase, command.DatabaseChange{Op: "put", Name: "DB1", Copies: []tables.Copy{{Name: "a", Addr: directory.Addr("lmtp://" + s.live())}}})
	s.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "live.test", Kind: directory.Accepted, AnyMailbox: true, Database: "DB1"},
		{Name: "bad.test", Kind: directory.Relay, NextHop: directory.Addr("smtp://" + bad)}}})
	s.suspend(s.bad, true)
	return s
}

func (s *benchBoundary) pause(what string) {
	select {
	case <-time.After(5 * time.Millisecond):
	case <-s.ctx.Done():
		s.b.Fatalf("%s: %v, %s", what, s.ctx.Err(), s.m.queue.Ready())
	}
}

func (s *benchBoundary) propose(k command.Kind, body any) {
	if a, err := s.m.Propose(s.ctx, k, body); err != nil || a.Rejected != nil {
		s.b.Fatal(err, a.Rejected)
	}
}

func (s *benchBoundary) suspend(key string, on bool) {
	s.propose(command.KindQueue, command.QueueChange{Key: mail.QueueKey(key), Suspend: on})
}

// rate returns the delivery rate to the live destination in messages per
// second, with the dead destination's queue either suspended or active.
func (s *benchBoundary) rate(suspended bool) float64 {
	s.suspend(s.bad, suspended)
	s.suspend("db/DB1", true)
	before := s.took.Load()
	s.submit("live.test", roundMessages)
	s.suspend("db/DB1", false)
	began := time.Now()
	for s.took.Load() < before+roundMessages {
		s.pause("delivery")
	}
	return roundMessages / time.Since(began).Seconds()
}

// submit sends n messages to a domain concurrently.
func (s *benchBoundary) submit(domain string, n int) {
	var left atomic.Int64
	left.Store(int64(n))
	var wg sync.WaitGroup
	for range 100 {
		wg.Go(func() {
			for i := left.Add(-1); i >= 0; i = left.Add(-1) {
				if err := s.accept(fmt.Sprintf("u%d@%s", i, domain)); err != nil {
					s.b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}

func (s *benchBoundary) accept(to string) error {
	u, err := s.m.queue.Begin(s.ctx, mail.Client{})
	if err != nil {
		return err
	}
	if _, err := u.Write([]byte("Message-ID: <" + to + ">\r\n\r\n" + strings.Repeat("a line of text\r\n", 60))); err != nil {
		return err
	}
	_, err = u.Commit(s.ctx, mail.Submission{Envelope: mail.Envelope{ReversePath: "s@example.org", Recipients: []string{to}}, Trace: mail.Trace{By: "m1.example.test", Protocol: "ESMTP"}})
	return err
}

// attempts returns the number of running or failed deliveries to the dead destination.
func (s *benchBoundary) attempts() (n int) {
	for _, d := range s.m.deliverer.Destinations() {
		if string(d.Key) == s.bad {
			n += d.Running + d.Failures
		}
	}
	return n
}

// live starts a mailbox server that accepts everything immediately.
func (s *benchBoundary) live() string {
	return serveLines(s.b, func(line string) string {
		switch verb, _, _ := strings.Cut(line, " "); verb {
		case "":
			return "220 live"
		case "LHLO":
			return "250 live"
		case "DATA":
			return "354 go on"
		case ".":
			s.took.Add(1)
			return "250 2.0.0 taken"
		}
		return "250 ok"
	})
}

// refusing returns an address that refuses connections and can't be bound by
// another process.
func refusing(b *testing.B) string {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err == nil {
		err = syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	}
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = syscall.Close(fd) })
	name, err := syscall.Getsockname(fd)
	if err != nil {
		b.Fatal(err)
	}
	return fmt.Sprintf("127.0.0.1:%d", name.(*syscall.SockaddrInet4).Port)
}

// silent starts a server that accepts connections but never replies.
func silent(b *testing.B) string {
	return serveLines(b, func(string) string { <-b.Context().Done(); return "221 bye" })
}

// tarpit starts a server that takes ten seconds to send each reply.
func tarpit(b *testing.B) string {
	return serveLines(b, func(line string) string {
		time.Sleep(10 * time.Second)
		switch line {
		case "":
			return "220 tarpit"
		case "DATA":
			return "354 go on"
		}
		return "250 ok"
	})
}

// serveLines starts a server that replies to each line by calling f. For the
// greeting, f is called with an empty line. Message data is ignored, except for
// the final dot.
func serveLines(b *testing.B, f func(string) string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if errors.Is(err, net.ErrClosed) {
				return
			}
			go func() {
				defer c.Close()
				fmt.Fprint(c, f("")+"\r\n")
				body := false
				for in := bufio.NewScanner(c); in.Scan(); {
					if body = body && in.Text() != "."; body {
						continue
					}
					body = in.Text() == "DATA"
					fmt.Fprint(c, f(in.Text())+"\r\n")
				}
			}()
		}
	}()
	return l.Addr().String()
}
