package remote

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"testing"

	"github.com/emersion/go-msgauth/dkim"

	"mailraft/deliver"
	"mailraft/internal/directory"
	"mailraft/internal/mail"
)

const smartHostAddr, mxAddr = "smtp://hop.test:25", "mx:one-host.test"

// editingTransport returns a transport whose next hops all lead to f, have the
// settings in hop, and sign with key.
func editingTransport(t *testing.T, f *fakeServer, hop directory.NextHop, key crypto.Signer) *Transport {
	tr := pipeTransport(f)
	t.Cleanup(tr.Close)
	tr.MX = newResolver(t, zone...)
	tr.Hop = func(addr directory.Addr) directory.NextHop {
		hop.Address = addr
		return hop
	}
	tr.SigningKey = func(domain string) (*dkim.SignOptions, error) {
		if key == nil {
			return nil, fs.ErrNotExist
		}
		return &dkim.SignOptions{Domain: domain, Selector: "s1", Signer: key, HeaderKeys: []string{"From", "Reply-To", "Reply-To", "To"},
			HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed}, nil
	}
	return tr
}

// relayAttempt returns an attempt to relay a resubmission of text, whose client was granted example.org.
func relayAttempt(addr, text string) *deliver.Attempt {
	a := newAttempt(addr, "bob@one-host.test")
	a.Destination.Database, a.Content.Size, a.Trace.Name, a.Trace.AuthorDomain = "", int64(len(text)), "pod7.internal", "example.org"
	a.Open = func() (io.ReadSeekCloser, error) { return readSeekNopCloser{strings.NewReader(text)}, nil }
	return a
}

// lastMessage returns the message that f received last, after checking its SIZE parameter.
func lastMessage(t *testing.T, f *fakeServer) string {
	t.Helper()
	all := f.messages()
	if len(all) == 0 {
		t.Fatal("the server has no message")
	}
	m := all[len(all)-1]
	if want := fmt.Sprintf("MAIL FROM:<%s> BODY=8BITMIME SIZE=%d", m.from, len(m.data)); !slices.Contains(f.commandsReceived(), want) {
		t.Errorf("got commands %q, want %q", f.commandsReceived(), want)
	}
	return m.data
}

// signedDomain returns the domain of text's signature, which must be valid, or "" if it has none.
func signedDomain(t *testing.T, text string, key crypto.Signer) string {
	t.Helper()
	kind := "ed25519"
	public, isEd25519 := key.Public().(ed25519.PublicKey)
	if !isEd25519 {
		kind = "rsa"
		public, _ = x509.MarshalPKIXPublicKey(key.Public())
	}
	record := []string{"v=DKIM1; k=" + kind + "; p=" + base64.StdEncoding.EncodeToString(public)}

	options := &dkim.VerifyOptions{LookupTXT: func(string) ([]string, error) { return record, nil }}
	found, err := dkim.VerifyWithOptions(strings.NewReader(text+"\r\n"), options) // it requires a blank line
	if err != nil || len(found) > 1 || len(found) == 1 && found[0].Err != nil {
		t.Fatalf("%d signatures (%v), want at most one, and valid:\n%.2000s", len(found), err, text)
	}
	if len(found) == 0 {
		return ""
	}
	return found[0].Domain
}

var ed25519Key = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))

func TestNextHopEditsTheHeader(t *testing.T) {
	const (
		received = "Received: from app.internal\r\n\tby gw.internal\r\nRECEIVED: by app.internal\r\n"
		tags     = "X-Tag: a\r\n b\r\nx-tag : c\r\n"
		rest     = "X-Tags: d\r\nReceived-SPF: pass\r\n\r\nX-Tag: in the body\r\nReceived: too\r\n"
		resubmit = "X-Mailraft-Resubmit: 9\r\n"
	)
	a := relayAttempt(mxAddr, "")
	tail := fmt.Sprintf("by m1.example.test with ESMTP id %s\r\n\tfor <bob@one-host.test>;\r\n\t%s\r\n", a.ID, a.Accepted.HeaderDate())
	own, anonymous := "Received: from c.example.org (pod7.internal [192.0.2.1])\r\n\t"+tail, "Received: "+tail

	for name, c := range map[string]struct {
		remove, add []string
		want        string
	}{
		"remove":       {[]string{"X-TAG", "Absent"}, nil, own + resubmit + received + rest},
		"replace":      {nil, []string{"X-Tag: 1", "x-tag: 2"}, own + resubmit + "X-Tag: 1\r\nx-tag: 2\r\n" + received + rest},
		"both":         {[]string{"X-Tag"}, []string{"X-Tag: 1"}, own + resubmit + "X-Tag: 1\r\n" + received + rest},
		"trace":        {[]string{"received"}, nil, anonymous + resubmit + tags + rest},
		"ours":         {[]string{"x-mailraft-resubmit"}, nil, own + received + tags + rest},
		"replace ours": {nil, []string{"X-Mailraft-Resubmit: 0"}, own + "X-Mailraft-Resubmit: 0\r\n" + received + tags + rest},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fakeServer{}
			tr := editingTransport(t, f, directory.NextHop{RemoveHeaders: c.remove, AddHeaders: c.add}, nil /* key */)
			for _, addr := range []string{smartHostAddr, mxAddr} {
				wantResults(t, send(t, tr, relayAttempt(addr, received+tags+rest)), "250")
				if got := lastMessage(t, f); got != c.want {
					t.Errorf("%s: got\n%s\nwant\n%s", addr, got, c.want)
				}
			}
		})
	}
}

func TestDatabaseMailIsNeitherEditedNorSigned(t *testing.T) {
	f := &fakeServer{}
	hop := directory.NextHop{RemoveHeaders: []string{"Received", "Message-ID"}, AddHeaders: []string{"A: b"}, DKIM: []string{"example.org"}}
	a := relayAttempt(smartHostAddr, text)
	a.Destination.Database = "DB1"

	wantResults(t, send(t, editingTransport(t, f, hop, ed25519Key), a), "250")
	if got, want := lastMessage(t, f), string(a.AddedHeader())+text; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOnlyGrantedDomainsAreSigned(t *testing.T) {
	f := &fakeServer{}
	tr := editingTransport(t, f, directory.NextHop{DKIM: []string{"eu.example.org", "Example.ORG", "news.example.net"}}, ed25519Key)
	for author, want := range map[string]string{
		"": "", "badexample.org": "", "example.org.test": "", "example.net": "",
		"example.org": "example.org", "neu.example.org": "example.org", "shop.eu.example.org": "eu.example.org",
	} {
		a := relayAttempt(smartHostAddr, "From: a@example.org\r\n\r\nbody\r\n")
		a.Trace.AuthorDomain = author
		wantResults(t, send(t, tr, a), "250")
		if got := signedDomain(t, lastMessage(t, f), ed25519Key); got != want {
			t.Errorf("granted %q: signed for %q, want %q", author, got, want)
		}
	}
}

func TestSignatureCoversTheFinalMessage(t *testing.T) {
	rsaKey, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	hop := directory.NextHop{RemoveHeaders: []string{"Received"}, AddHeaders: []string{"Reply-To: b@a.test"}, DKIM: []string{"example.org"}}
	long := "To: " + strings.Repeat("a@a.test, ", 200) + "b@a.test\r\n\r\n" + strings.Repeat("z", 3000) + "\r\n"

	for _, key := range []crypto.Signer{rsaKey, ed25519Key} {
		f := &fakeServer{}
		tr := editingTransport(t, f, hop, key)
		for _, addr := range []string{smartHostAddr, mxAddr} {
			for _, rest := range []string{long, "" /* no blank line */, "\r\n", "\r\n.\r\nGrüße \t\r\n \r\n\r\n"} {
				a := relayAttempt(addr, "Reply-To: a@app.internal\r\n"+rest)
				original, _ := a.Open()
				a.MayFold, a.Overlay = true, &mail.Overlay{Added: "From: a@example.org\r\n", SizeDelta: 21} // as if we had completed it
				a.Open = func() (io.ReadSeekCloser, error) {
					_, err := original.Seek(0, io.SeekStart)
					return readSeekNopCloser{a.Overlay.Apply(original)}, err
				}

				wantResults(t, send(t, tr, a), "250")
				got := lastMessage(t, f)
				if signedDomain(t, got, key) != "example.org" || got != fold(t, got) || strings.Contains(got, "internal") {
					t.Errorf("%s, %T: not edited, folded and signed:\n%s", addr, key, got)
				}
			}
		}
	}
}

// Anyone who may relay can choose the address that a bounce borrows.
func TestBounceIsSignedForAlertSenderButNotForBorrowedOne(t *testing.T) {
	hop := directory.NextHop{AddHeaders: []string{"A: b"}, DKIM: []string{"example.org", "one-host.test", "example.test"}}
	for alertSender, want := range map[string]string{"ops@EU.example.org": "example.org", "ops@example.net": "", "": ""} {
		f := &fakeServer{}
		tr := editingTransport(t, f, hop, ed25519Key)
		a := relayAttempt(smartHostAddr, "DKIM-Signature: v=1\r\nFrom: <MAILER-DAEMON@m1>\r\n\r\nbody\r\n")
		a.ReversePath, a.Trace.AuthorDomain, a.AlertSender.Address = "", "", alertSender
		a.IsDSN, a.IsOwn, a.ToSmartHost = true, true, true
		if alertSender == "" { // reject the first attempt, which has the null sender
			replies, settings := []string{"550 5.7.1 no null sender", ""}, tr.Hop
			tr.Hop = func(addr directory.Addr) directory.NextHop { // called once per attempt
				f.setScript(script{"MAIL": replies[0]})
				replies = replies[1:]
				return settings(addr)
			}
		}

		wantResults(t, send(t, tr, a), "250")
		if got := signedDomain(t, lastMessage(t, f), ed25519Key); got != want || f.messages()[0].from == "" {
			t.Errorf("alert-sender %q: sent from %q and signed for %q, want %q", alertSender, f.messages()[0].from, got, want)
		}
	}
}

func TestEditedBounceIsSignedAgain(t *testing.T) {
	f := &fakeServer{}
	tr := editingTransport(t, f, directory.NextHop{AddHeaders: []string{"Reply-To: b@a.test"}, DKIM: []string{"example.test"}}, ed25519Key)
	for _, isOurs := range []bool{true, false} {
		a := relayAttempt(mxAddr, "DKIM-Signature: stale\r\nFrom: <MAILER-DAEMON@m1.example.test>\r\n\r\nbody\r\n")
		a.ReversePath, a.Trace.AuthorDomain, a.IsDSN = "", "", isOurs
		wantResults(t, send(t, tr, a), "250")
		got := lastMessage(t, f)
		if isOurs && signedDomain(t, got, ed25519Key) != "example.test" || !isOurs && strings.Contains(got, "s=s1") {
			t.Errorf("generated by us: %t, got:\n%s", isOurs, got)
		}
	}
}

func TestMissingKeyOnlyPostponesMailThatNeedsIt(t *testing.T) {
	f := &fakeServer{}
	tr := editingTransport(t, f, directory.NextHop{DKIM: []string{"example.org"}}, nil /* key */)
	for _, addr := range []string{smartHostAddr, mxAddr} {
		results := send(t, tr, relayAttempt(addr, text))
		if wantResults(t, results, "451"); !results[0].Postponed {
			t.Errorf("%s: the message could expire: %+v", addr, results)
		}
	}
	f.wantConnections(t, 0)

	stranger, alert := relayAttempt(smartHostAddr, text), relayAttempt(smartHostAddr, text)
	stranger.Trace.AuthorDomain, alert.AlertSender.Address = "", "ops@example.org"
	wantResults(t, slices.Concat(send(t, tr, stranger), send(t, tr, alert)), "250 250")
}
