package boundary

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"mailraft/cluster"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm"
	"mailraft/internal/files"
	"mailraft/member/config"
	"mailraft/member/datadir"
)

// Join initializes the data directory as a new member of the cluster that
// issued the token. The token isn't sent until the member at addr has proved
// that it belongs to that cluster, and the new member's private key is never
// sent. It's safe to call Join again if it was interrupted.
func Join(ctx context.Context, c config.Config, addr, tokenText string) (*datadir.Identity, error) {
	token, err := pki.ParseToken(tokenText)
	if err != nil {
		return nil, err
	}
	return JoinWith(c, func(r enroll.Request) (enroll.Response, error) { return enroll.Exchange(ctx, addr, token, r) })
}

// JoinWith is like [Join], but leaves it to exchange to send the request.
func JoinWith(c config.Config, exchange enroll.ExchangeFunc) (*datadir.Identity, error) {
	unlock, err := files.LockDir(c.Dir)
	if err != nil {
		return nil, err
	}
	defer unlock()
	// Check the directory first. Joining may replace an existing member, so we
	// mustn't send the request unless we'll be able to save the new identity.
	if err := datadir.CheckUnused(c.Dir); err != nil {
		return nil, err
	}
	id, err := pendingIdentity(c)
	if err != nil {
		return nil, err
	}

	// The directory has no identity yet, so any key in it was left by an
	// interrupted join. ResumeJoin makes enroll.JoinWith reuse that key, because
	// the cluster only accepts a spent token again with the same one.
	enroll.ResumeJoin(datadir.IdentityDir(c.Dir))
	request := enroll.Request{Member: memberRow(&c, id.ID), Format: fsm.Format}
	resp, err := enroll.JoinWith(datadir.IdentityDir(c.Dir), request, exchange)
	if err != nil {
		return nil, err
	}

	// The cluster may know this host by another spelling of its name.
	cert, err := x509.ParseCertificate(resp.Cert)
	if err != nil {
		return nil, err
	}
	if who, err := pki.IdentityOf(cert); err == nil && c.HasName(who.Name) {
		id.Name = who.Name
	}
	id.Boundary = resp.Boundary
	id.CAIndex = resp.Index
	id.Witness = resp.Witness
	id.Layout = datadir.LayoutFor(resp.Format)
	// The secret decrypts the CA key in the replicated state.
	if err := id.Create(c.Dir, map[string][]byte{datadir.FileSecret: resp.Secret}); err != nil {
		return nil, err
	}
	return id, os.Remove(id.Path(datadir.FilePending))
}

// AbandonJoin makes the next join in the data directory dir use a new member ID.
func AbandonJoin(dir string) error {
	return os.Remove(filepath.Join(datadir.IdentityDir(dir), datadir.FilePending))
}

// AnonymousCredentials returns a throwaway certificate, with which a host that
// isn't a member can accept Join connections. It doesn't prove anything.
func AnonymousCredentials() (port.Credentials, error) {
	who := pki.Identity{Boundary: "none", Role: pki.RoleClient, Name: "candidate"}
	ca, err := pki.NewCA(who.Boundary, cluster.WallTime())
	if err != nil {
		return port.Credentials{}, err
	}
	key, csr, err := pki.NewRequest()
	if err != nil {
		return port.Credentials{}, err
	}
	der, _, err := issueCertificate(ca, csr, who, cluster.WallTime())
	if err != nil {
		return port.Credentials{}, err
	}

	cert, err := tls.X509KeyPair(pki.EncodeCert(der), key)
	return port.Credentials{Cert: cert, IssuerDER: ca.Cert()}, err
}

// IsTemporary reports whether it's worth calling Join again after it returned err.
func IsTemporary(err error) bool { return errors.As(err, new(enroll.TemporaryError)) }

// IsWitnessToken reports whether text is a well-formed join token for a
// witness.
func IsWitnessToken(text string) bool {
	token, err := pki.ParseToken(text)
	return err == nil && token.Witness
}

// pendingIdentity returns the identity to join with, saving it so that a retry
// uses the same one. If the first response was lost, the cluster has already
// added the member and would reject a different identity with the same name.
func pendingIdentity(c config.Config) (*datadir.Identity, error) {
	dir := datadir.IdentityDir(c.Dir)
	path := filepath.Join(dir, datadir.FilePending)
	saved := files.ReadState[*datadir.Identity](os.ReadFile, path)
	if saved != nil && saved.Name == c.Name {
		saved.Addr = c.Cluster.Advertise
		return saved, nil
	}

	// The cluster ID is left empty until the join response supplies it.
	id, err := newIdentity(c, "")
	if err != nil {
		return nil, err
	}

	b, err := json.Marshal(id)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create identity: %w", err)
	}
	return id, files.WriteFile(path, b)
}
