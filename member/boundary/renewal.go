package boundary

import (
	"context"
	"crypto/x509"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
)

// RenewClient issues a replacement for leaf, the certificate that the API
// client peer connected with. Unlike members, clients don't have the CA's key
// and can't do this themselves. csr must be for the same key as leaf. Renewals
// in the first two thirds of leaf's lifetime are rejected, since even a
// read-only client could otherwise flood the Raft log with them. Each rejection
// carries an SMTP code, which the admin server converts to an HTTP status.
//
// Members only accept a client's certificate if the replicated state lists its
// serial number, as either Serial or PreviousSerial. We record the new
// certificate as Serial before returning it, and leaf as PreviousSerial, so
// that leaf still works if the response is lost.
func (auth *Authority) RenewClient(
	ctx context.Context, peer pki.Identity, leaf *x509.Certificate, csr []byte,
) (r enroll.Renewal, err error) {
	switch {
	case !pki.SameKey(csr, leaf):
		return r, mail.Replyf(501, "5.5.4", "request does not match the certificate's key")
	case auth.certTime().Before(pki.RenewAt(leaf)) || auth.renewedRecently(peer):
		return r, mail.Replyf(450, "4.5.0", "certificate is not due for renewal yet")
	// Our replicated state is older than the CA certificates on disk, so it may
	// list CAs that have since been replaced.
	case auth.statePredatesCAFiles():
		return r, mail.Replyf(450, "4.3.2", "this member has not caught up yet; try another member")
	}
	// Give up before the client, which waits a second longer. Otherwise it
	// could renew leaf through another member, and our late command would then
	// replace Serial, invalidating the certificate that it got there.
	ctx, cancel := context.WithTimeout(ctx, ClientRenewTimeout)
	defer cancel()
	boundary, _ := auth.boundaryWithIndex()
	cert, issued, err := auth.issue(&boundary, csr, pki.Identity{Role: peer.Role, Name: peer.Name}, auth.certTime())
	if err != nil {
		return r, err
	}
	change := command.PeerChange{Op: ops.Renew, Name: peer.Name, Serial: issued.Serial, PreviousSerial: peer.Serial}
	if err := auth.propose(ctx, command.KindPeer, change); err != nil {
		return r, err
	}
	return enroll.Renewal{Cert: cert, CAs: trustedCAs(&boundary)}, nil
}

// renewedRecently reports whether the certificate that peer presented has
// already been replaced, less than minRenewInterval ago. Once that interval has
// passed, the client may renew the same certificate again, since it may never
// have received the replacement.
func (auth *Authority) renewedRecently(peer pki.Identity) bool {
	v := auth.State.View()
	defer v.Close()
	client, ok := v.Peer(peer.Name)
	return ok && client.PreviousSerial == peer.Serial && v.Applied().Time < client.Renewed.Add(minRenewInterval)
}

// minRenewInterval is the minimum time between renewals of the same client certificate.
const minRenewInterval = time.Minute
