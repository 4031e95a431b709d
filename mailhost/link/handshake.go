package link

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"net"
	"time"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/ssh"
)

// Both servers derive one SSH key from the secret of the pair, and each accepts only that key from the other.

const (
	peerTimeout   = 20 * time.Second
	secretTimeout = 3 * time.Second // for the handshake of a client, which may be a stranger
)

// ErrSecret means that the other server has another doveadm password.
var ErrSecret = errors.New("the secret is wrong")

// Port is the doveadm port of a server.
type Port struct {
	Listen string // its address; empty: all addresses
	Number int
}

// DeriveKey returns the key of both servers. Each client can see its public half, so Argon2 slows down guesses of a weak secret.
func DeriveKey(secret string) (ssh.Signer, error) {
	if secret == "" {
		return nil, ErrSecret
	}
	const passes, kibibytes, threads = 2, 19 * 1024, 1
	seed := argon2.IDKey([]byte(secret), []byte("mailraft dovecot agent"), passes, kibibytes, threads, ed25519.SeedSize)
	return ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(seed))
}

// checkKey returns ErrSecret unless the other server has the same key as this one.
func checkKey(given ssh.PublicKey, own ssh.Signer) error {
	if !bytes.Equal(given.Marshal(), own.PublicKey().Marshal()) {
		return ErrSecret
	}
	return nil
}

// AcceptTunnel is the agent's half of the handshake. It also returns the channels that the service opens.
func AcceptTunnel(conn net.Conn, key ssh.Signer) (ssh.Conn, <-chan ssh.NewChannel, error) {
	config := &ssh.ServerConfig{PublicKeyCallback: func(_ ssh.ConnMetadata, given ssh.PublicKey) (*ssh.Permissions, error) {
		return nil, checkKey(given, key)
	}}
	config.AddHostKey(key)

	_ = conn.SetDeadline(time.Now().Add(secretTimeout)) // fails only if conn is closed
	defer conn.SetDeadline(time.Time{})
	secured, channels, _, err := ssh.NewServerConn(conn, config)
	return secured, channels, err
}

// OpenTunnel is the service's half of the handshake. It also returns the channels that the agent opens.
func OpenTunnel(conn net.Conn, key ssh.Signer) (ssh.Conn, <-chan ssh.NewChannel, error) {
	secured, channels, _, err := ssh.NewClientConn(conn, "", &ssh.ClientConfig{
		Auth:            []ssh.AuthMethod{ssh.PublicKeys(key)},
		HostKeyCallback: func(_ string, _ net.Addr, given ssh.PublicKey) error { return checkKey(given, key) },
	})
	return secured, channels, err
}
