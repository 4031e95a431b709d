package bench

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// sink is an LMTP server that stands in for the mailbox server. It discards the
// mail it accepts, and records the latency of each message that has a dueField
// header. To simulate a Backlog, it defers mail for throttlingDomain and delays
// mail for slowMailbox.
type sink struct {
	l    net.Listener
	work sync.WaitGroup

	roundTrip atomic.Int64 // delay before each batch of replies, in nanoseconds

	mu    sync.Mutex
	took  []time.Duration // guarded by mu; latencies not yet collected
	count int             // guarded by mu; total recipients delivered
	timed int             // guarded by mu; like count, but only for messages with dueField
}

// dueField starts the header that records when a message was due to be sent, in
// Unix nanoseconds.
const dueField = "X-Load-Due: "

func newSink() (*sink, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	s := &sink{l: l}
	s.work.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { defer c.Close(); s.serve(c) }() // exits when the client disconnects
		}
	})
	return s, nil
}

func (s *sink) addr() string { return "lmtp://" + s.l.Addr().String() }

func (s *sink) close() {
	s.l.Close()
	s.work.Wait()
}

// delivered returns the number of deliveries so far, counting each recipient
// separately.
func (s *sink) delivered() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.count
}

// deliveredTimed is like delivered, but only counts messages with a dueField header.
func (s *sink) deliveredTimed() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.timed
}

// latencies returns the sorted latencies recorded since the last call, and clears them.
func (s *sink) latencies() []time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	took := s.took
	s.took = nil
	slices.Sort(took)
	return took
}

// serve handles one connection. It holds back replies until there are no more
// commands to read, so a client that pipelines needs fewer round trips.
func (s *sink) serve(c net.Conn) {
	r := bufio.NewReaderSize(c, 64<<10)
	replies := bytes.NewBufferString("220 sink\r\n")
	flush := func() {
		time.Sleep(time.Duration(s.roundTrip.Load()))
		_, _ = replies.WriteTo(c) // on error, the next read will fail too
	}
	var recipients []string
	for {
		if r.Buffered() == 0 {
			flush()
		}
		line, err := r.ReadString('\n')
		if err != nil {
			return
		}
		switch strings.ToUpper(line[:min(4, len(line))]) {
		case "LHLO":
			replies.WriteString("250-sink\r\n250-PIPELINING\r\n250-ENHANCEDSTATUSCODES\r\n250 8BITMIME\r\n")
		case "RCPT":
			_, address, _ := strings.Cut(line, "<")
			address, _, _ = strings.Cut(address, ">")
			if strings.HasSuffix(address, "@"+throttlingDomain) {
				replies.WriteString("421 4.7.28 this sender is rate limited\r\n")
				flush()
				return
			}
			recipients = append(recipients, address)
			replies.WriteString("250 2.1.5 OK\r\n")
		case "DATA":
			replies.WriteString("354 OK\r\n")
			flush()
			if !s.readMessage(r, recipients) {
				return
			}
			// Make each reply unique, as Dovecot does, because mailraft stores them.
			for _, address := range recipients {
				fmt.Fprintf(replies, "250 2.0.0 <%s> %x Saved\r\n", address, rand.Uint64())
			}
		case "QUIT":
			replies.WriteString("221 2.0.0 Bye\r\n")
			flush()
			return
		default:
			recipients = recipients[:0]
			replies.WriteString("250 2.0.0 OK\r\n")
		}
	}
}

// readMessage reads a message up to the final dot and records its delivery. It
// returns false on a read error.
func (s *sink) readMessage(r *bufio.Reader, recipients []string) bool {
	var due int64
	for atLineStart := true; ; {
		line, err := r.ReadSlice('\n')
		if err != nil && err != bufio.ErrBufferFull {
			return false
		}
		if atLineStart && string(line) == ".\r\n" {
			break
		}
		if rest, ok := bytes.CutPrefix(line, []byte(dueField)); ok && atLineStart && due == 0 {
			due, _ = strconv.ParseInt(string(bytes.TrimSpace(rest)), 10, 64)
		}
		atLineStart = err == nil
	}
	for _, recipient := range recipients {
		if recipient == slowMailbox {
			time.Sleep(slowMailboxDelay)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.count += len(recipients)
	if due != 0 {
		s.timed += len(recipients)
		s.took = append(s.took, time.Since(time.Unix(0, due)))
	}
	return true
}

// sendPeriodically sends messages at a fixed interval until ctx is canceled. It
// rotates through several sessions so that a slow reply doesn't delay the next
// message.
func sendPeriodically(ctx context.Context, targets []string, every time.Duration, size int, to string) error {
	const sessions = 12
	var wg sync.WaitGroup
	errs := make([]error, sessions)
	begin := time.Now().Add(100 * time.Millisecond)
	for i := range sessions {
		wg.Go(func() {
			s, err := Dial(ctx, targets[i%len(targets)])
			defer func() { s.Close() }()
			for n := i; err == nil; n += sessions {
				due := begin.Add(time.Duration(n) * every)
				if sleep(ctx, time.Until(due)) != nil {
					return
				}
				err = s.send(to, fmt.Sprintf("%s%d\r\n", dueField, due.UnixNano()), size)
			}
			if ctx.Err() == nil {
				errs[i] = err
			}
		})
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return fmt.Errorf("send new mail: %w", err)
		}
	}
	return nil
}

// send is like Send, but prepends field to the message's header.
func (s *Session) send(to, field string, size int) error {
	if err := s.command("MAIL FROM:<load@sender.invalid>\r\nRCPT TO:<"+to+">\r\nDATA\r\n", "250", "250", "354"); err != nil {
		return err
	}
	text := append(net.Buffers{[]byte(field)}, message(to, size-len(field))...)
	if _, err := text.WriteTo(s.nc); err != nil {
		return err
	}
	return s.expect("250")
}
