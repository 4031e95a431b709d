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

// This file keeps this member's certificate valid. The certificate is renewed
// before it expires, and also when an administrator rotates the cluster's CA. A
// rotation has three steps:
//
//   - Trust: an administrator adds the new CA as Rotation.CA. The old one still
//     signs.
//   - Switch: once all members trust the new CA, the leader swaps the two
//     (NewCASigns). Each member then gets a certificate from the new one.
//   - Finish: once they all have, the administrator drops the old CA, which
//     resets Rotation to nil.
//
// The code here never advances a rotation. It only follows the state, and
// records how far this member has got.

const (
	renewInterval      = time.Hour        // minimum time between renewal attempts
	recordTimeout      = time.Minute      // for recording the certificate in the state
	rotationRetryDelay = 10 * time.Second // after a failed CA rotation step
	caCheckInterval    = time.Second      // how often to check for CA changes
)

// MaintainCertificate renews this member's certificate two thirds of the way
// through its lifetime and follows CA rotations. It runs until ctx is done.
//
// The CA's key is in the replicated state, so a member signs its own
// certificate. One that was down for so long that its certificate expired can
// recover unaided.
func (auth *Authority) MaintainCertificate(ctx context.Context) {
	var lastAttempt time.Time
	for {
		// Check the expiry on every pass, since a clock jump could invalidate
		// the certificate at any time. Don't renew while our copy of the state
		// is older than the CA files on disk, because it may hold a CA that has
		// since been replaced.
		if time.Since(lastAttempt) >= renewInterval && !auth.statePredatesCAFiles() && auth.renewIfDue() {
			lastAttempt = time.Now()
		}
		if err := auth.followCA(ctx); err != nil && ctx.Err() == nil {
			auth.Logger.Warn("cannot apply CA rotation, will retry", "error", err)
			await.Sleep(ctx, rotationRetryDelay)
		}
		if !await.Sleep(ctx, caCheckInterval) {
			return
		}
	}
}

// renewIfDue renews the certificate if two thirds of its lifetime have passed,
// by the later of the wall clock and the cluster time. It reports whether
// renewal was attempted, and logs any failure.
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

// RenewCertificate issues and saves a new certificate for this member's
// existing key, with a lifetime counted from now. It takes effect with the next
// TLS handshake.
func (auth *Authority) RenewCertificate(now time.Time) error {
	b, _ := auth.boundaryWithIndex()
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

// recordCertificate updates the state, if necessary, with this member's
// certificate serial number, the CA that signed it, and the newest CA that the
// member trusts. A rotation waits for these records before its next step.
func (auth *Authority) recordCertificate(ctx context.Context) {
	issued, err := pki.IdentityOf(auth.Identity.Credentials().Cert.Leaf)
	settings := auth.State.Settings()
	self := settings.Member(auth.Identity.ID)
	if err != nil || self == nil {
		return
	}
	newest, signer := auth.trustedPins(&settings.Boundary)
	if self.Serial == issued.Serial && self.TrustedCA == newest && self.SigningCA == signer {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	change := command.MemberCert{Member: auth.Identity.ID, Serial: issued.Serial, SigningCA: signer, TrustedCA: newest}
	if _, err := auth.Proposer.Propose(ctx, command.KindMemberCert, change); err != nil {
		auth.Logger.Debug("cannot record certificate and trusted CAs, will retry", "error", err)
	}
}

// followCA carries out this member's part of a CA rotation. It trusts the CAs
// listed in the state, reissues the member's certificate if the signing CA has
// changed, and records its progress.
//
// The steps are ordered so that the files on disk always include the CA that
// signed the certificate, even after a crash.
func (auth *Authority) followCA(ctx context.Context) error {
	b, index := auth.boundaryWithIndex()
	// This is the same test as statePredatesCAFiles, but for the index at which
	// we read b. A member that's replaying the log must not take its CAs or its
	// certificate from a state older than its CA files.
	if b.CA == nil || index < auth.Identity.CAIndex {
		return nil
	}

	creds := auth.Identity.Credentials()
	isFromSigningCA, err := signedBy(creds.Cert.Leaf, b.CA)
	if err != nil {
		return err
	}

	// Reissue the certificate if it isn't from the signing CA, except during
	// the trust step. A member that's replaying the log can see that step after
	// it already has a certificate from the new CA, and must not go back to the
	// old one. CAIndex doesn't catch this, because the switch step leaves the
	// CA files unchanged.
	if !isFromSigningCA && (b.Rotation == nil || b.Rotation.NewCASigns) {
		// Keep trusting the current certificate's CA until the new certificate
		// is on disk.
		if err := auth.trustCAs(append(trustedCAs(&b), creds.IssuerDER), index); err != nil {
			return err
		}
		if err := auth.RenewCertificate(auth.certTime()); err != nil {
			return err
		}
	}

	if err := auth.trustCAs(trustedCAs(&b), index); err != nil {
		return err
	}
	auth.recordCertificate(ctx)
	return nil
}

// trustCAs saves cas as this member's set of trusted CAs, and closes any
// connections whose peer is no longer trusted. index is the log index at which
// cas was read from the state, and is saved as CAIndex. If the set hasn't
// changed, trustCAs does nothing.
func (auth *Authority) trustCAs(cas [][]byte, index uint64) error {
	cas = slices.CompactFunc(slices.SortedFunc(slices.Values(cas), bytes.Compare), bytes.Equal)
	current := slices.SortedFunc(slices.Values(auth.Identity.Credentials().CAs), bytes.Compare)
	if slices.EqualFunc(cas, current, bytes.Equal) {
		return nil
	}
	if err := auth.Identity.SetCAs(cas, index); err != nil {
		return err
	}
	auth.Logger.Info("trusted CAs changed", "count", len(cas))
	auth.RecheckConns()
	return nil
}

// signedBy reports whether leaf was issued by the given CA. It compares key IDs
// rather than verifying the signature, which would cost several times as much
// on a check that runs every second. Only use it on this member's own
// certificate.
func signedBy(leaf *x509.Certificate, caDER []byte) (bool, error) {
	ca, err := x509.ParseCertificate(caDER)
	if err != nil {
		return false, fmt.Errorf("read CA certificate: %w", err)
	}
	return bytes.Equal(leaf.AuthorityKeyId, ca.SubjectKeyId), nil
}

// trustedPins returns the pins of the newest CA that this member trusts and the
// CA that signed its certificate. The caller must already have saved b.CA with
// trustCAs.
//
// The newest CA is b.CA, except during a rotation's trust step. It's then the
// one in b.Rotation, provided that this member has saved it.
func (auth *Authority) trustedPins(b *tables.Boundary) (newest, signer string) {
	creds := auth.Identity.Credentials()
	newest, signer = pki.Pin(b.CA), pki.Pin(creds.IssuerDER)
	r := b.Rotation
	isNewCA := func(ca []byte) bool { return bytes.Equal(ca, r.CA) }
	if r != nil && !r.NewCASigns && slices.ContainsFunc(creds.CAs, isNewCA) {
		newest = r.Pin
	}
	return newest, signer
}
