package member

import (
	"io"
	"net"
	netsmtp "net/smtp"
	"strings"
	"testing"

	"mailraft/fsm/command"
	"mailraft/internal/directory"
	"mailraft/member/config"
	"mailraft/smtpd/ingress"

	"github.com/emersion/go-smtp"
)

// recordingSession reports each message as its sender followed by its text. It
// rejects the recipient unknown@far.test.
type recordingSession struct {
	from     string
	messages chan<- string
}

func (s *recordingSession) Reset()        {}
func (s *recordingSession) Logout() error { return nil }

func (s *recordingSession) Mail(from string, _ *smtp.MailOptions) error {
	s.from = from
	return nil
}

func (s *recordingSession) Rcpt(to string, _ *smtp.RcptOptions) error {
	if to == "unknown@far.test" {
		return &smtp.SMTPError{Code: 550, EnhancedCode: smtp.EnhancedCode{5, 1, 1}, Message: "no such user"}
	}
	return nil
}

func (s *recordingSession) Data(r io.Reader) error {
	text, err := io.ReadAll(r)
	s.messages <- "MAIL FROM:<" + s.from + ">\r\n" + string(text)
	return err
}

func TestMailAndBounceAreAdaptedForSmartHost(t *testing.T) {
	const shared = "relay@provider.test"
	h := newTestBoundary(t, 1, func(c *config.Config) {
		c.SMTP.Listeners = []ingress.Listener{
			{Listen: freeAddr(t), Role: "internal", RelayNetworks: []string{"127.0.0.0/8"}, RewriteSender: shared},
		}
	})

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	messages := make(chan string, 10)
	record := func(*smtp.Conn) (smtp.Session, error) { return &recordingSession{messages: messages}, nil }
	provider := smtp.NewServer(smtp.BackendFunc(record))
	go provider.Serve(l)
	defer provider.Close()

	h.propose(command.KindConfigure, command.Configure{
		Set: map[string]string{"reject-message-on-shadow-failure": "false", "alert-sender": "alerts@provider.test"}})
	h.propose(command.KindDirectory, command.Directory{
		Domains: []directory.Domain{{Name: directory.DefaultRoute, Kind: directory.Relay, NextHop: directory.Addr("smtp://" + l.Addr().String())}}})

	to := []string{"bob@far.test", "unknown@far.test"}
	text := "From: root (Cron Daemon)\r\n\r\n" + strings.Repeat("z", 999) + "\r\n"
	if err := netsmtp.SendMail(h.members[0].smtpPorts.Addrs()[1], nil, "cron@host.test", to, []byte(text)); err != nil {
		t.Fatal(err)
	}

	h.until("the message and its bounce arrive", func() bool { return len(messages) == 2 })
	for _, wants := range [][]string{
		{"MAIL FROM:<" + shared + ">", "\nFrom: \"Cron Daemon\" <" + shared + ">", "z\r\n z\r\n"},
		{"MAIL FROM:<alerts@provider.test>", "\nFrom: Mail Delivery System <alerts@provider.test>", "\nTo: <" + shared, "\nAuto-Submitted: "},
	} {
		got := <-messages
		for _, want := range wants {
			if !strings.Contains(got, want) {
				t.Errorf("message lacks %q:\n%s", want, got)
			}
		}
	}
}
