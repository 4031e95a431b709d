package member

import (
	"errors"
	"net"
	netsmtp "net/smtp"
	"net/textproto"
	"strings"
	"testing"

	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/member/config"
	"mailraft/smtpd/ingress"

	"github.com/emersion/go-smtp"
)

// The smart host is down, so the mail goes to its fallback, which hides our clients.
// The test then sends whatever arrives back to us.
func TestLoopIsDetectedDespiteHiddenReceivedFields(t *testing.T) {
	const maxOwnHops = 5
	h := newTestBoundary(t, 1, func(c *config.Config) {
		c.SMTP.Listeners = []ingress.Listener{{Listen: freeAddr(t), Role: "internal", RelayNetworks: []string{"127.0.0.0/8"}}}
	})

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	messages := make(chan string, 20)
	record := func(*smtp.Conn) (smtp.Session, error) { return &recordingSession{messages: messages}, nil }
	provider := smtp.NewServer(smtp.BackendFunc(record))
	go provider.Serve(l)
	defer provider.Close()

	down, fallback := directory.Addr("smtp://"+freeAddr(t)), directory.Addr("smtp://"+l.Addr().String())
	h.propose(command.KindConfigure, command.Configure{Set: map[string]string{"reject-message-on-shadow-failure": "false"}})
	h.propose(command.KindNextHop, command.NextHops{Put: []directory.NextHop{
		{Address: fallback, RemoveHeaders: []string{"Received"}},
		{Address: down, Fallback: fallback, AddHeaders: []string{"X-Account: first"}},
	}})
	h.propose(command.KindDirectory, command.Directory{Domains: []directory.Domain{{Name: "*", Kind: directory.Relay, NextHop: down}}})

	text, passes := "Subject: loop\r\n\r\nbody\r\n", 0
	for ; passes <= 2*maxOwnHops; passes++ {
		text = "Received: from app.internal by gw.internal; today\r\n" + text
		if err = netsmtp.SendMail(h.members[0].smtpPorts.Addrs()[1], nil, "a@shop.test", []string{"b@far.test"}, []byte(text)); err != nil {
			break
		}
		h.until("the message is relayed", func() bool { return len(messages) > 0 })
		_, text, _ = strings.Cut(<-messages, "\r\n")

		for _, hidden := range []string{"internal", "localhost", "127.0.0.1", "X-Account"} {
			if strings.Contains(text, hidden) {
				t.Fatalf("pass %d reveals %q:\n%s", passes, hidden, text)
			}
		}
	}
	if reply, ok := errors.AsType[*textproto.Error](err); !ok || reply.Code/100 != 5 || passes != maxOwnHops+1 {
		t.Errorf("got %v after %d passes, want a rejection after %d", err, passes, maxOwnHops+1)
	}
}
