package remote

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"mailraft/internal/directory"
)

// TestAuthDialogues logs in twice to a server that follows a transcript. Its
// lines alternate between client and server, and {TEXT} stands for base64.
func TestAuthDialogues(t *testing.T) {
	const (
		plain  = "{\x00tim\x00tanstaaftanstaaf}"
		login  = "AUTH LOGIN|334 {Username:}|{tim}|334 {Password:}|{tanstaaftanstaaf}|"
		xoauth = "{user=tim\x01auth=Bearer t0ken\x01\x01}"
		bearer = "{n,a=tim,\x01auth=Bearer t0ken\x01\x01}"
		cram   = "AUTH CRAM-MD5|334 {<1896.697170952@postoffice.reston.mci.net>}|{tim b913a602c7eda7a495b4e6e7334d3890}|" // RFC 2195 §2
	)
	password := Credential{User: "tim", Password: "tanstaaftanstaaf"}
	token := Credential{User: "tim", Password: "t0ken", IsToken: true}
	longToken := Credential{User: "tim", Password: strings.Repeat("t", 1800), IsToken: true}
	chosen := password
	chosen.Mechanism = "login"

	for name, c := range map[string]struct {
		credential Credential
		offer      string
		first      string // only expected in the first login
		each       string
		want       string // "ok", "rejected" or "failed"
	}{
		"old syntax":       {password, "AUTH=PLAIN", "", "AUTH PLAIN " + plain + "|235 ok", "ok"},
		"several lines":    {password, "AUTH LOGIN\r\n250-AUTH NTLM\r\n250-AUTH=NTLM", "", login + "235 ok", "ok"},
		"CRAM-MD5":         {password, "AUTH CRAM-MD5 GSSAPI", "", cram + "235 ok", "ok"},
		"bare 334":         {password, "AUTH PLAIN", "", "AUTH PLAIN " + plain + "|334|" + plain + "|235 ok", "ok"},
		"501":              {password, "AUTH PLAIN", "AUTH PLAIN " + plain + "|501 5.5.4 no|", "AUTH PLAIN|334 |" + plain + "|235 ok", "ok"},
		"500":              {password, "AUTH LOGIN PLAIN", "AUTH PLAIN " + plain + "|500 no|", login + "235 ok", "ok"},
		"502":              {password, "AUTH LOGIN PLAIN", "AUTH PLAIN " + plain + "|502 unknown input|", login + "235 ok", "ok"},
		"504":              {password, "AUTH LOGIN PLAIN", "AUTH PLAIN " + plain + "|504 5.7.4 no|", login + "235 ok", "ok"},
		"502, then 535":    {password, "AUTH LOGIN PLAIN CRAM-MD5", "AUTH PLAIN " + plain + "|502 no|", login + "535 no", "rejected"},
		"nothing else":     {password, "AUTH LOGIN", "", "AUTH LOGIN|504 no", "rejected"},
		"wrong password":   {password, "AUTH LOGIN PLAIN", "", "AUTH PLAIN " + plain + "|535 no", "rejected"},
		"wrong, with 501":  {password, "AUTH LOGIN PLAIN", "", "AUTH PLAIN " + plain + "|501 5.7.0 no", "rejected"},
		"wrong, bare 501":  {password, "AUTH LOGIN PLAIN CRAM-MD5", "AUTH PLAIN " + plain + "|501 no|", login + "501 no", "rejected"},
		"wrong, with 534":  {password, "AUTH LOGIN PLAIN", "", "AUTH PLAIN " + plain + "|534 5.7.9 no", "rejected"},
		"temporary":        {password, "AUTH LOGIN PLAIN", "", "AUTH PLAIN " + plain + "|454 later", "failed"},
		"endless":          {password, "AUTH PLAIN", "", "AUTH PLAIN " + plain + "|334|" + plain + "|334", "failed"},
		"chosen":           {chosen, "AUTH LOGIN PLAIN", "", login + "235 ok", "ok"},
		"chosen, refused":  {chosen, "AUTH LOGIN PLAIN", "", "AUTH LOGIN|502 no", "rejected"},
		"chosen, missing":  {chosen, "AUTH PLAIN", "", "", "failed"},
		"token, bare 334":  {token, "AUTH XOAUTH2", "", "AUTH XOAUTH2 " + xoauth + "|334 |" + xoauth + "|235 ok", "ok"},
		"OAUTHBEARER":      {token, "AUTH PLAIN OAUTHBEARER", "", "AUTH OAUTHBEARER|334 |" + bearer + "|235 ok", "ok"},
		"bearer, rejected": {token, "AUTH OAUTHBEARER", "", "AUTH OAUTHBEARER|334 |" + bearer + "|334 e30=|{\x01}|535 no", "rejected"},
		"long token": {longToken, "AUTH XOAUTH2", "",
			"AUTH XOAUTH2|334 |" + strings.Replace(xoauth, "t0ken", longToken.Password, 1) + "|334 e30=||535 no", "rejected"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := &transcriptServer{t: t, config: serverTLS(t), offer: c.offer}
				tr := transportWithLogin(t, &c.credential)
				tr.Dial = server.dial
				for _, transcript := range []string{c.first + c.each, c.each} {
					server.lines = strings.Split(transcript, "|")
					_, err := tr.TestLogin(t.Context(), "smtps://relay.test")
					server.sessions.Wait()
					if (err == nil) != (c.want == "ok") || isLoginRejected(err) != (c.want == "rejected") || len(server.lines) > 1 {
						t.Errorf("got %v with %q left, want %s", err, server.lines, c.want)
					}
				}
			})
		})
	}
}

func TestHangupDuringLoginChangesTheNextMechanism(t *testing.T) {
	f := &fakeServer{script: script{"AUTH": hangUp}}
	tr, addr := logInTo(t, f)
	f.extensions = "AUTH PLAIN LOGIN"
	for _, want := range []string{"AUTH PLAIN", "AUTH LOGIN"} {
		if _, err := tr.TestLogin(t.Context(), directory.Addr(addr)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
	f.wantConnections(t, 2)
}

// transcriptServer expects lines[0], replies with lines[1], and so on. It hangs
// up after any 5xx reply.
type transcriptServer struct {
	t        *testing.T
	config   *tls.Config
	offer    string
	lines    []string
	sessions sync.WaitGroup
}

func (s *transcriptServer) dial(context.Context, string, string) (net.Conn, error) {
	s.sessions.Wait()
	client, server := net.Pipe()
	s.sessions.Go(func() {
		defer server.Close()
		conn := tls.Server(server, s.config)
		in := bufio.NewScanner(conn)
		fmt.Fprint(conn, "220 ready\r\n")
		in.Scan()
		fmt.Fprint(conn, "250-hello\r\n250-"+s.offer+"\r\n250 HELP\r\n")

		for in.Scan() && in.Text() != "QUIT" {
			if len(s.lines) < 2 || in.Text() != encodeBraces(s.lines[0]) {
				s.t.Errorf("got %q, want %q", in.Text(), s.lines)
				return
			}
			reply := encodeBraces(s.lines[1])
			s.lines = s.lines[2:]
			if fmt.Fprint(conn, reply+"\r\n"); reply[0] == '5' {
				return
			}
		}
	})
	return pipe{client}, nil
}

func encodeBraces(line string) string {
	prefix, text, _ := strings.Cut(line, "{")
	return prefix + base64.StdEncoding.EncodeToString([]byte(strings.TrimSuffix(text, "}")))
}
