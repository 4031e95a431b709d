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

// RenewClient renews the certificate leaf of an API client, but only when this is due. Otherwise a client with
// read access could fill the log. A client lacks the key of the CA, so it must ask a member.
//
// Members accept only certificates whose serial numbers are in the replicated state, so the new number is
// recorded before the certificate is sent.
func (auth *Authority) RenewClient(
	ctx context.Context, peer pki.Identity, leaf *x509.Certificate, csr []byte,
) (r enroll.Renewal, err error) {
	switch {
	case !pki.SameKey(csr, leaf):
		return r, mail.Replyf(501, "5.5.4", "request does not match the certificate's key")
	case auth.certTime().Before(pki.RenewAt(leaf)) || auth.renewedLately(peer):
		return r, mail.Replyf(450, "4.5.0", "certificate is not due for renewal yet")
	case auth.isStateOutdated():
		return r, mail.Replyf(450, "4.3.2", "this member has not caught up yet; try another member")
	}
	ctx, cancel := context.WithTimeout(ctx, ClientRenewTime)
	defer cancel() // a command that is applied later could undo a renewal by another member
	b, _ := auth.boundaryAt()
	cert, issued, err := auth.issue(&b, csr, pki.Identity{Role: peer.Role, Name: peer.Name}, auth.certTime())
	if err != nil {
		return r, err
	}
	change := command.PeerChange{Op: ops.Renew, Name: peer.Name, Serial: issued.Serial, PreviousSerial: peer.Serial}
	if err := auth.propose(ctx, command.KindPeer, change); err != nil {
		return r, err
	}
	return enroll.Renewal{Cert: cert, CAs: trustedCAs(&b)}, nil
}

// renewedLately reports whether the client has renewed this certificate less than
// renewAgain ago. After that it may do so again, because the answer may have been
// lost.
func (auth *Authority) renewedLately(peer pki.Identity) bool {
	v := auth.State.View()
	defer v.Close()
	f, ok := v.Peer(peer.Name)
	return ok && f.PreviousSerial == peer.Serial && v.Applied().Time < f.Renewed.Add(renewAgain)
}

// renewAgain is how long a client must wait before it renews the same certificate
// again.
const renewAgain = time.Minute
