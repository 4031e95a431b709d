package member

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"

	"mailraft/admin"
	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm/tables"
	"mailraft/internal/mail"
)

// peerKey is the context key of the connection that a request came from.
type peerKey struct{}

// serveRemote serves the admin API on the cluster port.
func (m *Member) serveRemote(s *admin.Server) {
	srv := m.newHTTP("API", s.Remote(remotes{m}))
	srv.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, peerKey{}, c) }
	m.serveHTTP("API", srv)(m.port.Listener(port.API))
}

// remotes implements admin.Clients: it decides what the client of a request may do.
type remotes struct{ *Member }

// Role returns what the sender of a request may do, according to the current state.
// Changes are recorded under the name in the client's certificate.
func (m remotes) Role(r *http.Request) (string, error) {
	c, ok := r.Context().Value(peerKey{}).(*port.Conn)
	if !ok {
		return "", errors.New("no certificate")
	}
	r.TLS = &tls.ConnectionState{PeerCertificates: c.PeerCertificates()}
	peer := c.Peer()
	if peer.Role == pki.RoleMember {
		return tables.RoleClient, m.peers.Allow(peer, port.API) // members trust each other
	}
	return m.peers.ClientRole(peer)
}

// Renew implements admin.Clients. It renews the certificate with which the client has
// connected.
func (m remotes) Renew(r *http.Request, csr []byte) (any, error) {
	c, ok := r.Context().Value(peerKey{}).(*port.Conn)
	if !ok || c.Peer().Role != pki.RoleClient {
		return nil, mail.Replyf(501, "5.5.4", "this is not the certificate of a client")
	}
	return m.authority.RenewClient(r.Context(), c.Peer(), c.PeerCertificates()[0], csr)
}
