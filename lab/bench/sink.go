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

// sink is an LMTP server that accepts and discards all mail, except as badday.go says. It measures the latency of messages
// that have the field dueField.
type sink struct {
	l    net.Listener
	work sync.WaitGroup

	roundTrip atomic.Int64 // nanoseconds by which the replies to each group of commands are delayed

	mu    sync.Mutex
	took  []time.Duration // guarded by mu
	count int             // guarded by mu; the recipients of all accepted messages
	timed int             // guarded by mu; the part of count whose messages have dueField
}

// dueField is the header field with the time at which a message was due, in Unix nanoseconds.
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
			go func() { defer c.Close(); s.serve(c) }() // ends when the member closes the connection
		}
	})
	return s, nil
}

func (s *sink) addr() string { return "lmtp://" + s.l.Addr().String() }

func (s *sink) close() {
	s.l.Close()
	s.work.Wait()
}

// taken returns the number of deliveries, which is one for each recipient of a message.
func (s *sink) taken() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.count
}

// takenTimed is like taken, but counts only messages with dueField.
func (s *sink) takenTimed() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.timed
}

// latencies returns the latencies since the last call, sorted.
func (s *sink) latencies() []time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	took := s.took
	s.took = nil
	slices.Sort(took)
	return took
}

// serve answers the commands of one connection. It sends its replies when it has no more commands to read, so a client
// that pipelines needs fewer round trips.
func (s *sink) serve(c net.Conn) {
	r := bufio.NewReaderSize(c, 64<<10)
	replies := bytes.NewBufferString("220 sink\r\n")
	flush := func() {
		time.Sleep(time.Duration(s.roundTrip.Load()))
		_, _ = replies.WriteTo(c) // the next read fails too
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
			if !s.message(r, recipients) {
				return
			}
			// Each reply differs, as those of Dovecot do, because mailraft stores the replies.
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

// message reads a message up to the final dot.
func (s *sink) message(r *bufio.Reader, recipients []string) bool {
	var due int64
	for begun := true; ; {
		line, err := r.ReadSlice('\n')
		if err != nil && err != bufio.ErrBufferFull {
			return false
		}
		if begun && string(line) == ".\r\n" {
			break
		}
		if rest, ok := bytes.CutPrefix(line, []byte(dueField)); ok && begun && due == 0 {
			due, _ = strconv.ParseInt(string(bytes.TrimSpace(rest)), 10, 64)
		}
		begun = err == nil
	}
	for _, recipient := range recipients {
		if recipient == slowMailbox {
			time.Sleep(slowMailboxTime)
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

// sendNew sends a message at each interval until ctx ends. A slow reply does not delay the next
// message, because the sessions take turns.
func sendNew(ctx context.Context, targets []string, every time.Duration, size int, to string) error {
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

// send sends one message with an additional header field.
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
