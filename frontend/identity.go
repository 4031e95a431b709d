package frontend

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/frontend/protocol"
	"mailraft/internal/files"
	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

// A front end may claim any client address and user, so the cluster (the boundary) accepts it
// only with a certificate that the cluster itself has issued. This file obtains the first
// certificate with a join token, and renews it before it expires or when the cluster replaces
// its certificate authority (CA).

// identity is the front end's identity in the boundary, as stored in its directory.
type identity struct {
	Boundary string   `json:"boundary"` // id of the boundary
	Name     string   `json:"name"`     // of the front end
	Members  []string `json:"members"`  // last known addresses of the members, the servers of the boundary

	dir         string
	mu          sync.Mutex // guards Members and their file
	credentials *enroll.Credentials
}

const identityFile = "frontend.json"

// ErrNoIdentity means that the front end has not joined a boundary yet.
var ErrNoIdentity = errors.New(
	`this front end has no certificate yet; run "mailraft frontend join --config FILE HOST:PORT"`)

// ErrForeign means that the directory belongs to another user.
var ErrForeign = files.ErrForeign

func readIdentity(dir string) (*identity, error) {
	b, err := os.ReadFile(filepath.Join(dir, identityFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("%s: %w", dir, ErrNoIdentity)
	}
	if err != nil {
		return nil, fmt.Errorf("read identity: %w", err)
	}
	id := &identity{dir: dir}
	if err := json.Unmarshal(b, id); err != nil {
		return nil, fmt.Errorf("read identity %s: %w", filepath.Join(dir, identityFile), err)
	}
	id.credentials, err = enroll.Open(dir)
	return id, err
}

// current returns the current certificate with its key and the trusted CAs.
func (id *identity) current() port.Credentials { return id.credentials.Current() }

// checkExpiry returns an error with the remedy if the certificate has expired. The members do not
// renew such a certificate, because the disk of a forgotten front end must lose its access.
func (id *identity) checkExpiry() error {
	end := id.current().Cert.Leaf.NotAfter
	if time.Now().Before(end) {
		return nil
	}
	return fmt.Errorf("the certificate of this front end expired on %s, so it must join again; on a member, run: "+
		"%s; mailraft boundary token --role frontend; then run here: "+
		"mailraft frontend join --config FILE HOST:PORT; and restart the front end",
		end.Format(time.DateOnly), mail.ShellCommand("mailraft boundary frontend remove", id.Name))
}

func (id *identity) write() error {
	b, err := json.MarshalIndent(id, "", "  ")
	if err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	return files.WriteFile(filepath.Join(id.dir, identityFile), append(b, '\n'))
}

// saveMembers saves the addresses of the members, so that the front end finds them after
// a restart even if none of the configured ones exists any more.
func (id *identity) saveMembers(addrs []string, log hclog.Logger) {
	id.mu.Lock()
	defer id.mu.Unlock()
	if slices.Equal(id.Members, addrs) {
		return
	}
	id.Members = addrs
	if err := id.write(); err != nil {
		log.Warn("cannot save the addresses of the members", "error", err)
	}
}

// Join obtains a certificate from a boundary, with a join token and the address of any
// member's cluster port. It returns the id of the boundary.
func Join(ctx context.Context, c Config, addr, tokenText string) (boundaryID string, err error) {
	token, err := pki.ParseToken(tokenText)
	if err != nil {
		return "", err
	}
	if old, err := readIdentity(c.Dir); err == nil && old.checkExpiry() == nil {
		return "", fmt.Errorf("%s already has a certificate; empty the directory to join again", c.Dir)
	}
	if err := files.MakeDir(c.Dir); err != nil {
		return "", err
	}
	joined, err := enroll.Join(ctx, c.Dir, addr, token, enroll.Request{Frontend: c.Name, Site: c.Site})
	if err != nil {
		return "", err
	}
	// The identity is written last, because the front end ignores the directory without it.
	id := &identity{Boundary: joined.Boundary, Name: c.Name, Members: []string{addr}, dir: c.Dir}
	return joined.Boundary, id.write()
}

const renewTimeout = 30 * time.Second

// updateCertificate renews the certificate after two thirds of its lifetime, and when
// the boundary replaces its CA.
func (b *boundary) updateCertificate(ctx context.Context) error {
	if err := b.identity.checkExpiry(); err != nil {
		return err
	}
	if time.Now().Before(pki.RenewAt(b.identity.current().Cert.Leaf)) && b.hasCurrentCAs() {
		return b.confirmCAs(ctx)
	}
	m, err := b.chooseMember(nil)
	if err != nil {
		return err
	}
	req, err := enroll.NewRenewRequest(b.identity.current())
	if err != nil {
		return err
	}
	// The boundary continues to trust the certificate of the connection that asks for
	// the renewal. That must be the current one, so an existing connection will not do.
	l := b.newLink()
	defer l.Close()
	r, err := protocol.RenewMethod.Call(ctx, withTimeout(l, renewTimeout), m.addr, req)
	if err != nil {
		return err
	}
	if err := b.identity.credentials.Replace(r); err != nil {
		return err
	}
	b.log.Info("certificate renewed",
		"boundary", b.identity.Boundary, "expires", b.identity.current().Cert.Leaf.NotAfter)
	return nil
}

// hasCurrentCAs reports whether the front end trusts the same CAs as the boundary, and
// whether the CA that currently signs has signed its certificate. It returns true if no
// member can answer that.
func (b *boundary) hasCurrentCAs() bool {
	for _, m := range b.sortedMembers() {
		if m.checkReady(time.Now()) != nil {
			continue // a member without a quorum may know only old CAs
		}
		m.mu.Lock()
		pins := slices.Clone(m.state.CAs) // hashes of the CAs; the first CA signs new certificates
		known := m.err == nil && len(pins) > 0
		m.mu.Unlock()
		if !known {
			continue
		}
		creds := b.identity.current()
		var own []string
		for _, der := range creds.CAs {
			own = append(own, pki.Pin(der))
		}
		signer := pins[0]
		slices.Sort(own)
		slices.Sort(pins)
		return slices.Equal(own, pins) && pki.Pin(creds.CADER) == signer
	}
	return true
}

// confirmCAs tells a member which CAs the front end has saved, if the boundary waits for that.
// The boundary cannot know whether a renewed certificate has arrived here. So it does not finish
// the replacement of its CA without this report.
func (b *boundary) confirmCAs(ctx context.Context) error {
	for _, m := range b.sortedMembers() {
		m.mu.Lock()
		waiting := m.state.Behind // the boundary is replacing its CA, and has no confirmation from us
		m.mu.Unlock()
		if !waiting || m.checkReady(time.Now()) != nil {
			continue
		}
		l := b.newLink() // an existing connection may use a certificate that is no longer registered
		defer l.Close()
		trust := enroll.TrustOf(b.identity.current())
		if _, err := protocol.TrustMethod.Call(ctx, withTimeout(l, renewTimeout), m.addr, trust); err != nil {
			return fmt.Errorf("confirm the CAs: %w", err)
		}
		return nil
	}
	return nil
}
