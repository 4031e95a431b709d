package boundary

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/await"
)

// This file keeps the certificate of this member valid. It must be renewed before it expires, and when an operator
// replaces (rotates) the certificate authority (CA) of the cluster. A rotation has three steps:
//
//  1. The new CA is trusted too, as Rotation.CA. The old one still signs.
//  2. The two change places (NewCASigns), and each member gets a certificate from the new CA.
//  3. The old CA is no longer trusted, and Rotation is nil again.

const (
	renewEvery = time.Hour        // between two attempts to renew the certificate
	recordTime = time.Minute      // timeout for recording the certificate in the state
	renewPause = 10 * time.Second // after a failed step of a CA rotation
	caEvery    = time.Second      // between two checks whether the boundary's CA has changed
)

// MaintainCertificate renews this member's certificate after two thirds of its
// lifetime, and follows rotations of the boundary's CA. Every member can sign its own
// certificate, because the CA's key is in the replicated state. So a member that was
// down until its certificate expired can return without help.
func (auth *Authority) MaintainCertificate(ctx context.Context) {
	var lastAttempt time.Time
	for {
		// The age is checked in each round, because a jump of the clocks can end the certificate at any moment.
		if time.Since(lastAttempt) >= renewEvery && !auth.isStateOutdated() && auth.renewIfDue() {
			lastAttempt = time.Now()
		}
		if err := auth.followCA(ctx); err != nil && ctx.Err() == nil {
			auth.Logger.Warn("cannot apply CA rotation, will retry", "error", err)
			await.Sleep(ctx, renewPause)
		}
		if !await.Sleep(ctx, caEvery) {
			return
		}
	}
}

// renewIfDue renews the certificate after two thirds of its lifetime. It reports whether that was due.
func (auth *Authority) renewIfDue() bool {
	now := auth.certTime()
	leaf := auth.Identity.Credentials().Cert.Leaf
	if now.Before(pki.RenewAt(leaf)) {
		return false
	}
	if err := auth.RenewCertificate(now); err != nil && !now.Before(pki.WarnAt(leaf)) {
		auth.Logger.Error("certificate expires soon and cannot be renewed", "expires", leaf.NotAfter, "error", err)
	} else if err != nil {
		auth.Logger.Warn("cannot renew the certificate, will retry", "expires", leaf.NotAfter, "error", err)
	}
	return true
}

// RenewCertificate issues a new certificate for the member's key. It is used from the
// next handshake on.
func (auth *Authority) RenewCertificate(now time.Time) error {
	b, _ := auth.boundaryAt()
	if b.CA == nil {
		return errors.New("the cluster state has no CA yet")
	}
	req, err := enroll.NewRenewRequest(auth.Identity.Credentials())
	if err != nil {
		return err
	}
	cert, issued, err := auth.issue(&b, req.CSR, memberIdentity(auth.Identity), now)
	if err != nil {
		return err
	}
	if err := auth.Identity.SetCertificate(cert); err != nil {
		return err
	}
	auth.Logger.Info("certificate renewed", "serial", issued.Serial, "expires", auth.Identity.Credentials().Cert.Leaf.NotAfter)
	return nil
}

// recordCertificate updates the state if it does not yet contain the serial number of
// this member's certificate, its signer, and the newest CA that this member trusts. A rotation
// of the CA takes its next step only when the state shows that the members have followed.
func (auth *Authority) recordCertificate(ctx context.Context) {
	peer, err := pki.IdentityOf(auth.Identity.Credentials().Cert.Leaf)
	settings := auth.State.Settings()
	self := settings.Member(auth.Identity.ID)
	if err != nil || self == nil {
		return
	}
	newest, signer := auth.trustedPins(&settings.Boundary)
	if self.Serial == peer.Serial && self.TrustedCA == newest && self.SigningCA == signer {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recordTime)
	defer cancel()
	change := command.MemberCert{Member: auth.Identity.ID, Serial: peer.Serial, SigningCA: signer, TrustedCA: newest}
	if _, err := auth.Proposer.Propose(ctx, command.KindMemberCert, change); err != nil {
		auth.Logger.Debug("cannot record certificate and trusted CAs, will retry", "error", err)
	}
}

// followCA does this member's part when the boundary's CA is rotated. It trusts the
// CAs in the state, has its certificate signed by the current one, and records that.
// If the process dies between two steps, the files always contain a certificate
// together with the CA that signed it.
func (auth *Authority) followCA(ctx context.Context) error {
	b, at := auth.boundaryAt()
	// A state that is older than the CA files on disk may name CAs that were replaced long ago.
	if b.CA == nil || at < auth.Identity.CAIndex {
		return nil
	}

	creds := auth.Identity.Credentials()
	signed, err := signedBy(creds.Cert.Leaf, b.CA)
	if err != nil {
		return err
	}

	// A new certificate is needed when another CA signs. Before that step of a rotation,
	// there is nothing to renew.
	if !signed && (b.Rotation == nil || b.Rotation.NewCASigns) {
		// The CA of the present certificate stays trusted until the new certificate is on disk.
		if err := auth.trustCAs(append(trustedCAs(&b), creds.CADER), at); err != nil {
			return err
		}
		if err := auth.RenewCertificate(auth.certTime()); err != nil {
			return err
		}
	}

	if err := auth.trustCAs(trustedCAs(&b), at); err != nil {
		return err
	}
	auth.recordCertificate(ctx)
	return nil
}

// trustCAs makes this member accept certificates of the given CAs, and of no others.
// It also checks the connections that are open. at is the log index at which the
// state named these CAs.
func (auth *Authority) trustCAs(cas [][]byte, at uint64) error {
	cas = slices.CompactFunc(slices.SortedFunc(slices.Values(cas), bytes.Compare), bytes.Equal)
	was := slices.SortedFunc(slices.Values(auth.Identity.Credentials().CAs), bytes.Compare)
	if slices.EqualFunc(cas, was, bytes.Equal) {
		return nil
	}
	if err := auth.Identity.SetCAs(cas, at); err != nil {
		return err
	}
	auth.Logger.Info("trusted CAs changed", "count", len(cas))
	auth.Recheck()
	return nil
}

// signedBy reports whether a CA has signed this member's own certificate. It compares the IDs of the keys, because it is
// called every second, and checking the signature would cost several times as much.
func signedBy(leaf *x509.Certificate, caDER []byte) (bool, error) {
	ca, err := x509.ParseCertificate(caDER)
	if err != nil {
		return false, fmt.Errorf("read CA certificate: %w", err)
	}
	return bytes.Equal(leaf.AuthorityKeyId, ca.SubjectKeyId), nil
}

// trustedPins returns the pin (a hash that identifies a CA) of the newest CA that this member trusts,
// and the pin of the CA that signed its certificate.
func (auth *Authority) trustedPins(b *tables.Boundary) (newest, signer string) {
	creds := auth.Identity.Credentials()
	newest, signer = pki.Pin(b.CA), pki.Pin(creds.CADER)
	r := b.Rotation
	isNewCA := func(ca []byte) bool { return bytes.Equal(ca, r.CA) }
	if r != nil && !r.NewCASigns && slices.ContainsFunc(creds.CAs, isNewCA) {
		newest = r.Pin
	}
	return newest, signer
}
