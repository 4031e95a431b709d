package boundary

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// Clients authorizes remote users of the admin API. It implements
// admin.Clients.
//
// Remote requests arrive on the cluster port, which performs the TLS handshake
// itself. The HTTP server never sees the client's certificate, so Clients gets
// it from the underlying connection. The server must use ConnContext to make
// that possible.
type Clients struct {
	Peers     *Peers
	Authority *Authority
}

// ConnContext stores c in the context for Clients to use. Assign it to
// http.Server.ConnContext.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

type connKey struct{}

// Role returns the role of the client that sent r, according to the current
// state. It also sets r.TLS, so that changes can be attributed to the name in
// the client's certificate.
func (cl Clients) Role(r *http.Request) (tables.Role, error) {
	c, ok := r.Context().Value(connKey{}).(*port.Conn)
	if !ok {
		return "", errors.New("no certificate")
	}
	r.TLS = &tls.ConnectionState{PeerCertificates: c.PeerCertificates()}
	peer := c.Peer()
	// A certificate's role (pki) only distinguishes members from API clients,
	// while an API role (tables) determines permissions. Members trust each
	// other, so they get tables.RoleClient, which has full administrative
	// rights. Allow checks that the peer is still a member.
	if peer.Role == pki.RoleMember {
		return tables.RoleClient, cl.Peers.Allow(peer, port.API)
	}
	return cl.Peers.ClientRole(peer)
}

// Renew renews the client certificate that r was sent with, and returns an
// enroll.Renewal to be sent as JSON. The admin server converts errors with SMTP
// codes to HTTP statuses.
func (cl Clients) Renew(r *http.Request, csr []byte) (any, error) {
	c, ok := r.Context().Value(connKey{}).(*port.Conn)
	if !ok || c.Peer().Role != pki.RoleClient {
		return nil, mail.Replyf(501, "5.5.4", "not a client certificate")
	}
	return cl.Authority.RenewClient(r.Context(), c.Peer(), c.PeerCertificates()[0], csr)
}
