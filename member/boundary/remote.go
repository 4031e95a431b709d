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

// Clients decides what a remote user of the admin API may do. It implements admin.Clients. Such requests arrive on
// the cluster port, which has already done the TLS handshake. So the HTTP server does not see the client's
// certificate, and Clients takes it from the connection.
type Clients struct {
	Peers     *Peers
	Authority *Authority
}

// ConnContext lets Clients find the connection of a request. It is for the field of http.Server with this name.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, peerKey{}, c)
}

// peerKey is the context key of the connection that a request came from.
type peerKey struct{}

// Role returns what the sender of a request may do, according to the current state. It also sets r.TLS,
// because changes are recorded under the name in the client's certificate.
func (cl Clients) Role(r *http.Request) (tables.Role, error) {
	c, ok := r.Context().Value(peerKey{}).(*port.Conn)
	if !ok {
		return "", errors.New("no certificate")
	}
	r.TLS = &tls.ConnectionState{PeerCertificates: c.PeerCertificates()}
	peer := c.Peer()
	if peer.Role == pki.RoleMember {
		return tables.RoleClient, cl.Peers.Allow(peer, port.API) // members trust each other
	}
	return cl.Peers.ClientRole(peer)
}

// Renew implements admin.Clients. It renews the certificate with which the client has
// connected.
func (cl Clients) Renew(r *http.Request, csr []byte) (any, error) {
	c, ok := r.Context().Value(peerKey{}).(*port.Conn)
	if !ok || c.Peer().Role != pki.RoleClient {
		return nil, mail.Replyf(501, "5.5.4", "not a client certificate")
	}
	return cl.Authority.RenewClient(r.Context(), c.Peer(), c.PeerCertificates()[0], csr)
}
