package remote

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

// script overrides a fakeServer's replies. Each value is a reply, hangUp or
// staySilent. The keys are:
//   - "connect", for the greeting
//   - an uppercase command, or "RCPT <address>"
//   - "BODY", for a reply before the end of the message
//   - "DOT", or "DOT <address>" for LMTP
//
// Prefix a command with "again" to match only connections that have already had
// a transaction.
type script map[string]string

const (
	hangUp     = "hang up"
	staySilent = "stay silent"
)

type fakeServer struct {
	script        script
	maxRecipients int    // per transaction; 0 means unlimited
	limitReply    string // reply to excess recipients; defaults to 452 4.5.3
	limitStep     string // if "DATA" or "DOT", accept excess recipients and send limitReply at that step
	lmtp          bool
	pipelining    bool
	tls           *tls.Config // for STARTTLS, which isn't offered if nil
	extensions    string      // comma-separated EHLO extensions; defaults to a typical set

	mu       sync.Mutex
	received []message
	accepted int // connections
	commands []string
	logins   []string
}

type message struct {
	from, data string
	to         []string
	encrypted  bool
}

// listen serves on a loopback port until the test ends, and returns its host:port.
func (f *fakeServer) listen(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	f.serve(t, l)
	return l.Addr().String()
}

func (f *fakeServer) serve(t *testing.T, l net.Listener) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	open := map[net.Conn]bool{}
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			open[c] = true
			mu.Unlock()
			wg.Go(func() { f.serveConnection(c) })
		}
	})
	t.Cleanup(func() {
		l.Close()
		mu.Lock()
		for c := range open {
			c.Close()
		}
		mu.Unlock()
		wg.Wait()
	})
}

func (f *fakeServer) setScript(s script) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.script = s
}

func (f *fakeServer) scripted(key string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.script[key]
}

func (f *fakeServer) messages() []message {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.received)
}

func (f *fakeServer) commandsReceived() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.commands)
}

func (f *fakeServer) connections() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.accepted
}

func (f *fakeServer) wantMessages(t *testing.T, want int) {
	t.Helper()
	if got := len(f.messages()); got != want {
		t.Errorf("the server has %d messages, want %d", got, want)
	}
}

func (f *fakeServer) wantConnections(t *testing.T, want int) {
	t.Helper()
	if got := f.connections(); got != want {
		t.Errorf("%d connections, want %d", got, want)
	}
}

// fakeSession is one connection to a fakeServer.
type fakeSession struct {
	*fakeServer
	conn    net.Conn
	in      *bufio.Reader
	message message
	open    bool // a transaction is open
	again   bool // an earlier transaction ended with RSET
}

func (f *fakeServer) serveConnection(c net.Conn) {
	defer c.Close()
	f.mu.Lock()
	f.accepted++
	f.mu.Unlock()
	s := &fakeSession{fakeServer: f, conn: c, in: bufio.NewReader(c)}
	for more := s.reply("connect", "220 fake ready"); more; {
		line, err := s.in.ReadString('\n')
		if err != nil {
			return
		}
		line = strings.TrimRight(line, "\r\n")
		f.mu.Lock()
		f.commands = append(f.commands, line)
		f.mu.Unlock()
		verb, _, _ := strings.Cut(strings.ToUpper(line), " ")
		if s.again && f.scripted("again "+verb) != "" {
			more = s.reply("again "+verb, "")
		} else {
			more = s.handle(verb, line)
		}
	}
}

// reply sends the scripted reply for key, falling back to usual. It returns
// false if the connection should close.
func (s *fakeSession) reply(key, usual string) bool {
	reply := s.scripted(key)
	if reply == "" {
		reply = usual
	}
	switch reply {
	case hangUp:
		return false
	case staySilent:
		_, _ = io.Copy(io.Discard, s.conn)
		return false
	}
	fmt.Fprint(s.conn, reply+"\r\n")
	return !strings.HasPrefix(reply, "421")
}

func (s *fakeSession) handle(verb, line string) bool {
	switch verb {
	case "EHLO", "LHLO":
		return s.reply(verb, s.hello())
	case "STARTTLS":
		more := s.reply(verb, "220 go")
		if r := s.scripted(verb); r == "" || strings.Contains(r, "220 ") {
			s.conn = tls.Server(s.conn, s.tls)
			s.in, s.message.encrypted = bufio.NewReader(s.conn), true
		}
		return more
	case "AUTH":
		return s.logIn(line)
	case "RSET":
		s.again, s.open = true, false
	case "MAIL":
		if s.open { // like servers that don't end the transaction at the final dot
			fmt.Fprint(s.conn, "503 5.5.1 nested MAIL command\r\n")
			return true
		}
		s.open = true
		s.message = message{from: inBrackets(line), encrypted: s.message.encrypted}
	case "RCPT":
		return s.addRecipient(inBrackets(line))
	case "DATA":
		if s.rejectsAt(verb) {
			return s.reply(verb, s.limitReply)
		}
		isScripted := s.scripted(verb) != "" // the test may change the script once it has the reply
		return s.reply(verb, "354 go on") && (isScripted || s.readMessage())
	case "QUIT":
		s.reply(verb, "221 2.0.0 bye")
		return false
	}
	return s.reply(verb, "250 2.0.0 ok")
}

func (s *fakeSession) hello() string {
	extensions := "SIZE 100000,8BITMIME,ENHANCEDSTATUSCODES"
	if s.extensions != "" {
		extensions = s.extensions
	}
	if s.pipelining {
		extensions += ",PIPELINING"
	}
	if s.tls != nil {
		extensions += ",STARTTLS"
	}
	return "250-fake\r\n250-" + strings.ReplaceAll(extensions, ",", "\r\n250-") + "\r\n250 HELP"
}

// logIn prompts for the username and password unless AUTH included them.
func (s *fakeSession) logIn(line string) bool {
	words := strings.Fields(line)[1:]
	if words[0] == "LOGIN" {
		for _, prompt := range []string{"VXNlciBOYW1lAA==", "UGFzc3dvcmQA"} {
			fmt.Fprint(s.conn, "334 "+prompt+"\r\n")
			answer, err := s.in.ReadString('\n')
			if err != nil {
				return false
			}
			words = append(words, strings.TrimSpace(answer))
		}
	}
	s.mu.Lock()
	s.logins = append(s.logins, strings.Join(words, " "))
	s.mu.Unlock()
	return s.reply("AUTH", "235 2.7.0 welcome")
}

func (s *fakeSession) rejectsAt(step string) bool {
	return s.limitStep == step && len(s.message.to) > s.maxRecipients
}

func (s *fakeSession) addRecipient(to string) bool {
	key := "RCPT " + to
	if s.limitStep == "" && s.maxRecipients > 0 && len(s.message.to) >= s.maxRecipients {
		return s.reply(key, cmp.Or(s.limitReply, "452 4.5.3 too many recipients"))
	}
	if r := s.scripted(key); r == "" || r[0] == '2' {
		s.message.to = append(s.message.to, to)
	}
	return s.reply(key, "250 2.1.5 ok")
}

func (s *fakeSession) readMessage() bool {
	var data strings.Builder
	for {
		line, err := s.in.ReadString('\n')
		if err != nil {
			return false
		}
		if line == ".\r\n" {
			break
		}
		if early := s.scripted("BODY"); early != "" {
			if s.reply("BODY", "") {
				time.Sleep(time.Hour) // without reading the rest
			}
			return false
		}
		data.WriteString(strings.TrimPrefix(line, "."))
	}
	if s.rejectsAt("DOT") {
		return s.reply("DOT", strings.Join(slices.Repeat([]string{s.limitReply}, len(s.message.to)), "\r\n"))
	}
	s.message.data = data.String()
	s.mu.Lock()
	s.received = append(s.received, s.message)
	s.mu.Unlock()
	if !s.lmtp {
		if s.again && s.scripted("again DOT") != "" {
			return s.reply("again DOT", "")
		}
		return s.reply("DOT", "250 2.0.0 saved as 1")
	}
	for _, to := range s.message.to {
		if !s.reply("DOT "+to, "250 2.0.0 <"+to+"> saved") {
			return false
		}
	}
	return true
}

func inBrackets(line string) string {
	return line[strings.IndexByte(line, '<')+1 : strings.LastIndexByte(line, '>')]
}

const text = "Message-ID: <1@example.org>\r\n\r\n.dot\r\nbody\r\n"

type readSeekNopCloser struct{ io.ReadSeeker }

func (readSeekNopCloser) Close() error { return nil }

// newAttempt returns an attempt to deliver text to the given recipients at addr.
func newAttempt(addr string, to ...string) *deliver.Attempt {
	a := &deliver.Attempt{
		ID: mail.NewID(1e12, 5, 0), ReversePath: "s@example.org",
		Trace:   mail.Trace{Helo: "c.example.org", Address: "192.0.2.1", By: "m1.example.test", Protocol: "ESMTP"},
		Content: mail.Content{Size: int64(len(text))}, Accepted: 1e12, Header: []byte("X-Mailraft-Resubmit: 9\r\n"), EnvelopeRecipients: to,
		Destination:    deliver.Destination{Key: "db/DB1", Addr: directory.Addr(addr)},
		Open:           func() (io.ReadSeekCloser, error) { return readSeekNopCloser{bytes.NewReader([]byte(text))}, nil },
		BeginFinalStep: func() error { return nil },
	}
	if !strings.HasPrefix(addr, "mx:") {
		a.Destination.Database = "DB1"
	}
	for i, r := range to {
		a.Recipients = append(a.Recipients, deliver.Recipient{Index: i, Address: r})
	}
	return a
}

var errLease = errors.New("no lease")

func send(t *testing.T, tr *Transport, a *deliver.Attempt) []deliver.RecipientResult {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return tr.Deliver(ctx, a)
}

// wantResults checks the results' reply codes. In want, the suffix "d" means
// Down and "u" means Uncertain, while 0 means no reply.
func wantResults(t *testing.T, answers []deliver.RecipientResult, want string) {
	t.Helper()
	var codes []string
	for _, a := range answers {
		s := fmt.Sprint(a.Reply.Code)
		if a.Down {
			s += "d"
		}
		if a.Uncertain {
			s += "u"
		}
		codes = append(codes, s)
	}
	if got := strings.Join(codes, " "); got != want {
		t.Errorf("got results %s, want %s: %+v", got, want, answers)
	}
}

func newTransport(t *testing.T) *Transport {
	tr := &Transport{Host: "m1.example.test"}
	t.Cleanup(tr.Close)
	return tr
}

// pipeTransport returns a transport that connects to f in memory, for use with
// synctest.
func pipeTransport(f *fakeServer) *Transport {
	return &Transport{Host: "m1.example.test", Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go f.serveConnection(server)
		return pipe{client}, nil
	}}
}

type pipe struct{ net.Conn }

func (pipe) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 9), Port: 24} }

// serverTLS returns a configuration with a new self-signed certificate for 127.0.0.1.
func serverTLS(t *testing.T) *tls.Config {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}}}
}

// trust returns next-hop settings that only trust server's certificate.
func trust(server *tls.Config) func(directory.Addr) directory.NextHop {
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificates[0].Certificate[0]})
	return func(addr directory.Addr) directory.NextHop { return directory.NextHop{Address: addr, CA: string(ca)} }
}
