package soak

// This file has the applications of docs/queue/applications.md. Each has its own
// login, all mail is signed with DKIM, and the first gets an event per delivery.

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net/http"
	"net/smtp"
	"slices"
	"strings"
	"sync"
	"time"

	"mailraft/internal/ledger"
	"mailraft/lab/internal/provider"

	"github.com/emersion/go-msgauth/dkim"
	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
)

var applications = [...]string{"shop", "billing", "newsletter"}

// webhookSender is the address of the application that has the webhook.
const webhookSender = "shop@example.org"

// sendMail has every application submit mail until ctx is done.
func (r *relay) sendMail(ctx context.Context, sent *ledger.Ledger) {
	var targets []string
	for _, m := range r.Members {
		targets = append(targets, m.SMTP)
	}

	var wg sync.WaitGroup
	for i, name := range applications {
		sender := &ledger.Sender{
			Ledger:     sent,
			Targets:    slices.Concat(targets[i:], targets[:i]), // spread the sessions over all members
			From:       name + "@example.org",
			Login:      func(c *smtp.Client) error { return r.logIn(c, name) },
			Sessions:   sessions / len(applications),
			Interval:   sessionInterval,
			RetryDelay: 200 * time.Millisecond,
			Timeout:    2 * maxFaultTime, // so that no transaction is left with a paused member
			Recipient:  func(n int) string { return fmt.Sprintf("user%d@example.com", n) },
			Size:       func(int) int { return minSize + mathrand.N(maxSize-minSize) },
		}
		wg.Go(func() { sender.Run(ctx) })
	}
	wg.Wait()
}

// newDKIMKey returns a private key, and the DNS record of its public key.
func newDKIMKey() (keyPEM []byte, record string, err error) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, "", err
	}
	private, privateErr := x509.MarshalPKCS8PrivateKey(key)
	public, publicErr := x509.MarshalPKIXPublicKey(key.Public())
	keyPEM = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
	return keyPEM, "v=DKIM1; p=" + base64.StdEncoding.EncodeToString(public), errors.Join(privateErr, publicErr)
}

// auditSignatures fails unless each delivery has one signature that record verifies.
func auditSignatures(received []provider.Delivery, record string) error {
	options := &dkim.VerifyOptions{LookupTXT: func(string) ([]string, error) { return []string{record}, nil }}
	for _, d := range received {
		signatures, err := dkim.VerifyWithOptions(strings.NewReader(d.Text), options)
		if err != nil || len(signatures) != 1 || signatures[0].Err != nil {
			return errors.Join(fmt.Errorf("%w:\n%.2000s", errUnsigned, d.Text), err)
		}
	}
	return nil
}

// A receiver is a webhook's endpoint. It remembers the messages that it has had
// an authentic event about.
type receiver struct {
	secret string

	mu         sync.Mutex
	messageIDs map[string]bool
}

func newReceiver() *receiver {
	return &receiver{secret: "whsec_" + base64.StdEncoding.EncodeToString([]byte(rand.Text())), messageIDs: map[string]bool{}}
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	id, err := readEvent(req, r.secret)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.messageIDs[id] = true
}

// readEvent checks an event's signature, and returns the Message-ID that it's about.
func readEvent(req *http.Request, secret string) (messageID string, err error) {
	body, err := io.ReadAll(req.Body)
	if err != nil {
		return "", err
	}
	verifier, err := standardwebhooks.NewWebhook(secret)
	if err != nil {
		return "", err
	}
	if err := verifier.Verify(body, req.Header); err != nil {
		return "", err
	}

	var event struct {
		Data struct {
			MessageID string `json:"message_id"`
		} `json:"data"`
	}
	err = json.Unmarshal(body, &event)
	return event.Data.MessageID, err
}

// audit fails if a delivery of webhookSender's mail had no event. It then
// forgets the events.
func (r *receiver) audit(received []provider.Delivery) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer clear(r.messageIDs)

	for _, d := range received {
		marker, _ := ledger.Fingerprint([]byte(d.Text))
		if id := "<" + marker + "@ledger.invalid>"; d.From == webhookSender && !r.messageIDs[id] {
			return fmt.Errorf("%w: %s", errNoEvent, id)
		}
	}
	return nil
}

var (
	errUnsigned = errors.New("the provider got mail without a valid DKIM signature")
	errNoEvent  = errors.New("the webhook got no event about a delivered message")
)
