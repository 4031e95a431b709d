// Package provider runs a scripted mail provider: a smart host that requires
// STARTTLS and a login, with an OAuth token endpoint. Tests tell it when to
// throttle, expire tokens, enforce a daily limit or go down, and then inspect
// its [Log].
package provider

import (
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/emersion/go-smtp"
	"github.com/hashicorp/go-hclog"
)

// UnknownUser is a local part that doesn't exist in any domain.
const UnknownUser = "nobody"

// An Account can log in with either a password or OAuth.
type Account struct {
	User     string
	Secret   string // the password, or the client secret if ClientID is set
	ClientID string
}

// A Delivery is a message that the provider accepted for one recipient.
type Delivery struct {
	User     string // the account that sent it
	Client   string // the client's IP address
	From, To string
	Text     string
	At       time.Time
}

// A Log records what the provider has seen. Its maps are keyed by user.
type Log struct {
	Deliveries   []Delivery // in order, including duplicates
	Logins       map[string]int
	FailedLogins map[string]int
	MaxSessions  map[string]int // the most sessions that were logged in concurrently
	Tokens       int            // tokens issued
	Throttled    int            // 454 replies
	OverQuota    int            // 550 5.4.5 replies
}

// A Provider is a running server. Its methods are safe for concurrent use.
type Provider struct {
	server   *smtp.Server
	addr     string
	accounts []Account

	mu         sync.Mutex
	log        Log
	sessions   map[*session]bool
	tokens     map[string]string // the user of each valid token
	quotas     map[string]int    // messages left; users without an entry are unlimited
	throttles  int               // 454 replies left
	isDown     bool
	onDelivery func(Delivery)
}

// Start listens for SMTP on addr until Close is called. Without any accounts,
// it accepts mail from everyone, and config may be nil.
func Start(addr string, config *tls.Config, accounts ...Account) (*Provider, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	return Serve(l, config, accounts...), nil
}

// Serve is like Start, but takes over an existing listener.
func Serve(l net.Listener, config *tls.Config, accounts ...Account) *Provider {
	p := &Provider{
		addr:     l.Addr().String(),
		accounts: accounts,
		log:      Log{Logins: map[string]int{}, FailedLogins: map[string]int{}, MaxSessions: map[string]int{}},
		sessions: map[*session]bool{},
		tokens:   map[string]string{},
		quotas:   map[string]int{},
	}
	p.server = smtp.NewServer(smtp.BackendFunc(p.newSession))
	p.server.TLSConfig = config
	p.server.ErrorLog = hclog.NewNullLogger().StandardLogger(nil) // broken connections are expected
	go func() { _ = p.server.Serve(l) }()                         // a failure shows up as missing mail
	return p
}

// Addr returns the SMTP server's address.
func (p *Provider) Addr() string { return p.addr }

// Close stops the server and closes its connections.
func (p *Provider) Close() error { return p.server.Close() }

// Log returns a copy of the log.
func (p *Provider) Log() Log {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.log
	l.Deliveries = slices.Clone(l.Deliveries)
	l.Logins, l.FailedLogins, l.MaxSessions = maps.Clone(l.Logins), maps.Clone(l.FailedLogins), maps.Clone(l.MaxSessions)
	return l
}

// TakeDeliveries removes the deliveries from the log and returns them, so that
// a long test doesn't run out of memory.
func (p *Provider) TakeDeliveries() []Delivery {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := p.log.Deliveries
	p.log.Deliveries = nil
	return taken
}

// Throttle defers the next n messages with 454, like Amazon SES.
func (p *Provider) Throttle(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.throttles = n
}

// SetQuota lets user send n more messages. The rest are rejected with
// 550 5.4.5, like Gmail's daily limit.
func (p *Provider) SetQuota(user string, n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.quotas[user] = n
}

// LiftQuota undoes SetQuota.
func (p *Provider) LiftQuota(user string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.quotas, user)
}

// ExpireTokens invalidates all tokens ahead of their announced lifetime.
// Sessions that logged in with one get 421 for their next message.
func (p *Provider) ExpireTokens() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.tokens)
}

// SetDown starts or ends an outage, which closes all connections and answers
// EHLO with 421.
func (p *Provider) SetDown(isDown bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isDown = isDown
	if isDown {
		for s := range p.sessions {
			s.socket.Close()
		}
	}
}

// OnDelivery sets a function to call after a delivery is logged, but before the
// client gets its 250. It can sleep to slow the provider down, or kill the
// client while the delivery is in flight. Pass nil to remove it.
func (p *Provider) OnDelivery(f func(Delivery)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.onDelivery = f
}

// ServeHTTP is the token endpoint for the client credentials grant (RFC 6749 §4.4).
func (p *Provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	id, secret, ok := r.BasicAuth()
	if !ok {
		id, secret = r.PostFormValue("client_id"), r.PostFormValue("client_secret")
	}
	i := slices.IndexFunc(p.accounts, func(a Account) bool { return id != "" && a.ClientID == id && a.Secret == secret })

	w.Header().Set("Content-Type", "application/json")
	if i < 0 || r.PostFormValue("grant_type") != "client_credentials" {
		w.WriteHeader(http.StatusUnauthorized)
		fmt.Fprint(w, `{"error": "invalid_client"}`)
		return
	}

	token := rand.Text()
	p.mu.Lock()
	p.tokens[token] = p.accounts[i].User
	p.log.Tokens++
	p.mu.Unlock()
	fmt.Fprintf(w, `{"access_token": %q, "token_type": "Bearer", "expires_in": 3600}`, token)
}
