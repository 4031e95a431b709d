//go:build e2e

package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/textproto"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"mailraft/internal/fixedport"
	"mailraft/lab/internal/postfix"
	"mailraft/smtpd"
	"mailraft/smtpd/milter"
)

// This file compares our milter client with Postfix's, for each response at each
// stage of the protocol. Both run two scripted filters, and get the same session
// with two messages. The scripts only apply up to the end of the first one. See
// allowDifferences for where we differ on purpose.

// protocolCase says how the filters respond. They continue unless told otherwise.
type protocolCase struct {
	stage, response string // describe the scripts
	policy          milter.Policy
	scripts         [2]filterScript
}

func (c protocolCase) String() string {
	return fmt.Sprintf("%s: %s (%s)", c.stage, c.response, c.policy)
}

// protocolResult is what a server did in a protocolCase.
type protocolResult struct {
	messages [2]string // what became of each
	commands [2]string // codes of the commands that each filter received
}

var protocolStages = []struct {
	name string
	code byte
}{{"connect", 'C'}, {"helo", 'H'}, {"unknown", 'U'}, {"mail", 'M'}, {"rcpt", 'R'}, {"data", 'T'},
	{"header", 'L'}, {"eoh", 'N'}, {"body", 'B'}, {"eom", 'E'}, {"abort", 'A'}}

var protocolVerdicts = map[string][]string{
	"continue": {"c"}, "accept": {"a"}, "reject": {"r"}, "tempfail": {"t"}, "discard": {"d"}, "skip": {"s"}, "shutdown": {"4"},
	"progress":              {"p", "p", "r"},
	"quarantine":            {"qodd\x00", "c"},
	"quarantine and accept": {"qodd\x00", "a"},
	"quarantine and reject": {"qodd\x00", "r"},
	"554":                   {"y554 5.7.9 Filter says 100%% no\x00"},
	"452":                   {"y452 4.2.2 Filter says later\x00"},
	"421":                   {"y421 4.7.9 Filter says goodbye\x00"},
	"multi-line":            {"y554-5.7.9 Filter says\r\n554 5.7.9 no\x00"},
}

var protocolFailures = map[string][]string{
	"disconnect": {disconnectStep}, "timeout": {hangStep}, "conn-fail": {"f"}, "garbage": {"?"}, "250": {"y250 2.0.0 Fine\x00"},
}

var protocolChanges = map[string][]string{
	"add field":                  {"hX-New\x00one\n\ttwo\x00"},
	"add empty field":            {"hX-New\x00\x00"},
	"insert fields":              {indexed('i', 0, "X-0"), indexed('i', 3, "X-3"), indexed('i', 99, "X-99")},
	"change fields":              {indexed('m', 2, "x-twice"), indexed('m', 0, "Subject"), indexed('m', 1, "X-Missing")},
	"change Received":            {indexed('m', 1, "Received")},
	"delete fields":              {"m\x00\x00\x00\x01X-Twice\x00\x00", "m\x00\x00\x00\x02X-Twice\x00\x00"},
	"replace body":               {"bnew\r", "b\n.\r\nbare\nend"},
	"empty body":                 {"b"},
	"sender":                     {"e<new@far.test>\x00"},
	"null sender":                {"e<>\x00"},
	"sender with parameters":     {"e<new@far.test>\x00RET=hdrs ENVID=a+2Bb X=y\x00"},
	"add recipients":             {"+<new@far.test>\x00", "+bare@far.test\x00", "+unqualified\x00"},
	"add existing recipient":     {"+<x@far.test>\x00"},
	"recipient with parameters":  {"2<new@far.test>\x00notify=NEVER ORCPT=rfc822;a+2Bb@far.test\x00"},
	"invalid parameters":         {"2<new@far.test>\x00NOTIFY=NEVER,DELAY X=y\x00"},
	"no parameters":              {"2<new@far.test>\x00"},
	"remove recipient":           {"-<x@far.test>\x00", "-<missing@far.test>\x00"},
	"remove in another case":     {"-<X@far.test>\x00"},
	"remove all recipients":      {"-<x@far.test>\x00", "-y@far.test\x00"},
	"add, then remove recipient": {"+<new@far.test>\x00", "-<new@far.test>\x00"},
	"remove, then add recipient": {"-<x@far.test>\x00", "2<x@far.test>\x00NOTIFY=SUCCESS\x00"},
}

// indexed returns a request to insert or change a header field.
func indexed(code byte, index uint32, name string) string {
	return string(binary.BigEndian.AppendUint32([]byte{code}, index)) + name + "\x00new\x00"
}

func protocolCases() (cases []protocolCase) {
	add := func(stage, response string, policy milter.Policy, first, second filterScript) {
		cases = append(cases, protocolCase{stage: stage, response: response, policy: policy, scripts: [2]filterScript{first, second}})
	}
	policies := []milter.Policy{milter.Tempfail, milter.Accept, milter.Quarantine}

	for _, stage := range protocolStages {
		for name, packets := range protocolVerdicts {
			if stage.code != 'A' { // has no response
				add(stage.name, name, milter.Tempfail, filterScript{stage.code: packets}, nil)
				add(stage.name, name+", second filter", milter.Tempfail, nil, filterScript{stage.code: packets})
			}
		}
		for name, packets := range protocolFailures {
			for _, policy := range policies {
				if stage.code != 'A' || name == "disconnect" {
					add(stage.name, "fails by "+name, policy, filterScript{stage.code: packets}, nil)
				}
			}
		}
	}
	add("header", "fails by changing early", milter.Tempfail, filterScript{'L': {"hX-New\x00one\x00", "c"}}, nil)

	for name, packets := range protocolChanges {
		changes := filterScript{'E': append(slices.Clone(packets), "a")}
		add("eom", name, milter.Tempfail, changes, nil)
		add("eom", name+", both filters", milter.Tempfail, changes, changes)
	}
	for _, first := range []string{"accept", "discard", "tempfail", "quarantine", "skip"} {
		for _, second := range []string{"reject", "discard", "quarantine"} {
			add("eom", first+", then "+second, milter.Tempfail,
				filterScript{'E': protocolVerdicts[first]}, filterScript{'E': protocolVerdicts[second]})
		}
	}
	slices.SortFunc(cases, func(a, b protocolCase) int { return strings.Compare(a.String(), b.String()) })
	return cases
}

// allowDifferences returns what mailraft should do with the messages, given what
// Postfix did, and whether the filters should get the same commands. Keep it in
// step with "Differences from Postfix's milter support" in
// docs/queue/receiving.md.
func (c protocolCase) allowDifferences(theirs [2]string) (ours [2]string, hasSameCommands bool) {
	const (
		first  = "delivered first@client.test [x@far.test y@far.test] unchanged"
		second = "delivered second@client.test [x@far.test y@far.test] unchanged"
	)
	isAboutClient := c.stage == "connect" || c.stage == "helo"
	isRefused := theirs[0][0] == '4' || theirs[0][0] == '5'
	fails := strings.HasPrefix(c.response, "fails")

	switch {
	// We don't pass on unknown commands, and we replace a closed connection.
	case c.stage == "unknown" || c.stage == "abort":
		return [2]string{first, second}, false

	// We try a failed filter again for the next message. If it still fails, we
	// send the client to another server.
	case fails && isAboutClient && c.policy == milter.Tempfail:
		return [2]string{theirs[0], "421"}, false
	case fails && isAboutClient:
		return theirs, false
	case fails:
		return [2]string{theirs[0], second}, false

	// We only consult filters at MAIL, so that's where the client is refused.
	// Postfix refuses it at connect with its own code and text.
	case isAboutClient && isRefused:
		rejection := theirs[0]
		switch response, _, _ := strings.Cut(c.response, ","); {
		case c.stage == "helo":
		case response == "421":
			rejection = "421 4.7.9 Filter says goodbye"
		case response == "554":
			rejection = "554 5.7.9 Filter says 100% no"
		case response == "multi-line":
			rejection = "554 5.7.9 Filter says no"
		case rejection == "554":
			rejection = "550"
		}
		if strings.HasPrefix(rejection, "421") {
			return [2]string{rejection, "closed"}, false
		}
		return [2]string{rejection, rejection}, false
	case c.stage == "mail" && c.response == "421": // the second filter is never contacted
		return theirs, false

	// Postfix 3.7 replies 250 to a shutdown during the content, and doesn't
	// deliver the message.
	case strings.HasPrefix(c.response, "shutdown"):
		if theirs[0] == "discarded" {
			return [2]string{"end: 421", "closed"}, false
		}
		return theirs, false

	// A quarantined message is still filtered, and doesn't affect the next one.
	case c.response == "quarantine, then reject":
		return [2]string{"end: 550", second}, false
	case c.response == "quarantine, then discard":
		return [2]string{"discarded", second}, false
	case strings.HasPrefix(c.response, "quarantine") && isAboutClient:
		return theirs, false
	case strings.HasPrefix(c.response, "quarantine"):
		return [2]string{theirs[0], second}, false
	}
	return theirs, true
}

func TestMilterProtocolMatchesPostfix(t *testing.T) {
	t.Parallel()
	cases := protocolCases()
	theirs, ours := startPostfixWithFilters(t, cases), startMailraftWithFilters(t, cases)

	var sessions sync.WaitGroup
	running := make(chan struct{}, 30)
	for i, c := range cases {
		running <- struct{}{}
		sessions.Go(func() {
			defer func() { <-running }()
			postfixResult, postfixErr := theirs.run(i, c)
			got, err := ours.run(i, c)
			if postfixErr != nil || err != nil {
				t.Errorf("%s: Postfix: %v; mailraft: %v", c, postfixErr, err)
				return
			}

			want, hasSameCommands := c.allowDifferences(postfixResult.messages)
			if got.messages != want || hasSameCommands && got.commands != postfixResult.commands {
				t.Errorf("%s:\n    got %q\n   want %q\nPostfix %q", c, got, want, postfixResult)
			}
		})
	}
	sessions.Wait()
	t.Logf("compared %d cases", len(cases))
}

// protocolPort selects a listener. Only the cases that need a short timeout get one.
type protocolPort struct {
	policy  milter.Policy
	timeout time.Duration
}

func (c protocolCase) port() protocolPort {
	if strings.Contains(c.response, "timeout") {
		return protocolPort{policy: c.policy, timeout: 5 * time.Second}
	}
	return protocolPort{policy: c.policy, timeout: 2 * time.Minute}
}

// filteringServer is Postfix or mailraft, with its filters.
type filteringServer struct {
	addrs   map[protocolPort]string
	filters [2]*scriptedFilter
	queue   *recordingQueue // has the messages that the server passed on
	spool   string          // Postfix's queue directory
}

func newFilteringServer(t *testing.T, cases []protocolCase) *filteringServer {
	s := &filteringServer{addrs: map[protocolPort]string{}, queue: newRecordingQueue(t)}
	for n := range s.filters {
		scripts := map[string]filterScript{}
		for i, c := range cases {
			scripts[protocolClient(i).String()] = c.scripts[n]
		}
		s.filters[n] = startScriptedFilter(t, scripts)
	}
	return s
}

// protocolClient returns the client address by which the filters recognize case i.
func protocolClient(i int) net.IP { return net.IPv4(127, 1, byte(i/200), byte(1+i%200)) }

func startMailraftWithFilters(t *testing.T, cases []protocolCase) *filteringServer {
	s := newFilteringServer(t, cases)
	for _, c := range cases {
		port := c.port()
		if s.addrs[port] != "" {
			continue
		}
		var listener smtpd.Listener
		for _, scripted := range s.filters {
			f, err := milter.New(milter.Config{Name: "f", Address: "inet:" + scripted.addr, DefaultAction: port.policy,
				CommandTimeout: port.timeout, ContentTimeout: port.timeout})
			if err != nil {
				t.Fatal(err)
			}
			listener.Milters = append(listener.Milters, f)
		}
		s.addrs[port] = s.queue.listen(t, listener)
	}
	return s
}

func startPostfixWithFilters(t *testing.T, cases []protocolCase) *filteringServer {
	s := newFilteringServer(t, cases)
	services := "smtp unix - - n - - smtp\nscache unix - - n - 1 scache\nflush unix n - n - 0 flush\n"
	for _, c := range cases {
		port := c.port()
		if s.addrs[port] != "" {
			continue
		}
		addr, err := fixedport.Addr()
		if err != nil {
			t.Fatal(err)
		}
		s.addrs[port] = addr
		services += fmt.Sprintf("%s inet n - n - - smtpd -o milter_default_action=%s -o milter_command_timeout=%[3]d -o milter_content_timeout=%[3]d\n",
			addr, port.policy, int(port.timeout.Seconds()))
	}

	host, port, _ := net.SplitHostPort(s.queue.listen(t, smtpd.Listener{}))
	p, err := postfix.Start(t.Context(), postfix.Options{Dir: t.TempDir(), Services: services,
		Main: "mynetworks = 127.0.0.0/8\nmyorigin = far.test\nrelayhost = [" + host + "]:" + port + "\nlocal_header_rewrite_clients =\n" +
			"in_flow_delay = 0\nservice_throttle_time = 1s\nsmtpd_milters = inet:" + s.filters[0].addr + ",inet:" + s.filters[1].addr + "\n"})
	if errors.Is(err, postfix.ErrUnavailable) {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Stop)
	s.spool = filepath.Join(p.Dir, "spool")
	return s
}

// run plays the client's part in case i.
func (s *filteringServer) run(i int, c protocolCase) (r protocolResult, err error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: protocolClient(i)}}
	nc, err := dialer.Dial("tcp", s.addrs[c.port()])
	if err != nil {
		return r, err
	}
	defer nc.Close()
	if err := nc.SetDeadline(time.Now().Add(3 * time.Minute)); err != nil {
		return r, err
	}

	conn := textproto.NewConn(nc)
	rejection := firstRejection(conn, "", "EHLO client.test")
	exchangeLine(conn, "XYZZY")
	for n, sender := range []string{"first", "second"} {
		if r.messages[n] = rejection; rejection == "" {
			r.messages[n], err = s.sendMessage(conn, sender, fmt.Sprintf("<%s.%d@client.test>", sender, i))
		}
		if err != nil {
			return r, err
		}
		exchangeLine(conn, "RSET")
	}
	exchangeLine(conn, "QUIT")
	nc.Close()

	for n, f := range s.filters {
		if r.commands[n], err = f.awaitCommands(protocolClient(i).String()); err != nil {
			return r, err
		}
	}
	return r, nil
}

// sendMessage sends a message and describes what became of it.
func (s *filteringServer) sendMessage(conn *textproto.Conn, sender, id string) (string, error) {
	if rejection := firstRejection(conn, "MAIL FROM:<"+sender+"@client.test>"); rejection != "" {
		return rejection, nil
	}
	var outcome string
	for _, to := range []string{"x", "y"} {
		if rejection := firstRejection(conn, "RCPT TO:<"+to+"@far.test>"); rejection != "" {
			outcome += to + ": " + rejection + "; "
		}
	}
	if strings.Count(outcome, ";") == 2 {
		return outcome, nil
	}
	if rejection := firstRejection(conn, "DATA"); rejection != "" {
		return outcome + "DATA: " + rejection, nil
	}

	code, text := exchangeLine(conn, "Message-ID: "+id+"\r\nReceived: by earlier.test\r\nSubject: s\r\nX-Twice: 1\r\nX-Twice: 2\r\n\r\nbody\r\n.")
	if code != 250 {
		return outcome + "end: " + describeRejection(code, text), nil
	}
	if s.spool != "" {
		queueID := text[strings.LastIndexByte(text, ' ')+1:]
		if s.hasQueueFile(queueID, "hold") {
			return outcome + "quarantined", nil
		}
		for deadline := time.Now().Add(2 * time.Minute); s.hasQueueFile(queueID, "incoming", "active"); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				return "", errors.New("the message is still queued")
			}
		}
	}
	return outcome + s.queue.describe(id), nil
}

func (s *filteringServer) hasQueueFile(id string, queues ...string) bool {
	return slices.ContainsFunc(queues, func(queue string) bool {
		_, err := os.Stat(filepath.Join(s.spool, queue, id))
		return err == nil
	})
}

// exchangeLine sends a line, unless it's empty, and returns the reply. The code
// is 0 if the connection is closed.
func exchangeLine(conn *textproto.Conn, line string) (code int, text string) {
	if line != "" {
		_ = conn.PrintfLine("%s", line) // if this fails, the read will too
	}
	code, text, _ = conn.ReadResponse(0)
	return code, text
}

// firstRejection sends lines until one is refused, and describes that reply.
func firstRejection(conn *textproto.Conn, lines ...string) string {
	for _, line := range lines {
		if code, text := exchangeLine(conn, line); code == 0 || code >= 400 {
			return describeRejection(code, text)
		}
	}
	return ""
}

var continuationLine = regexp.MustCompile(`\n[\d.]+`)

// describeRejection returns a reply's code. It adds the text if that's the filter's.
func describeRejection(code int, text string) string {
	switch {
	case code == 0:
		return "closed"
	case strings.Contains(text, "Filter says"):
		return fmt.Sprint(code, " ", continuationLine.ReplaceAllString(text, "")) // we join the lines
	}
	return fmt.Sprint(code)
}
