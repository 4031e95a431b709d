package sshlink

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"net"
	"sync"
	"time"

	"golang.org/x/crypto/argon2"
	"golang.org/x/crypto/ssh"
)

// Both servers derive the same SSH key from the pair's shared secret. Each uses
// it as both its host key and its client key, and accepts no other.

const (
	// peerTimeout limits connecting to a port, and the client's side of the handshake.
	peerTimeout            = 20 * time.Second
	serverHandshakeTimeout = 3 * time.Second // short, because the client isn't authenticated yet
)

// ErrSecret means that the two servers have different shared secrets (doveadm
// passwords), or that ours is empty.
var ErrSecret = errors.New("shared secret mismatch")

// keyCache holds the most recently derived key. Derivation is expensive, and we
// redial an unreachable server every few seconds.
var keyCache struct {
	sync.Mutex
	secret string
	key    ed25519.PrivateKey
}

// deriveKey derives the SSH key from secret. Anyone who connects can see the
// public key, so we use Argon2 to slow down offline guessing of a weak secret.
func deriveKey(secret string) (ssh.Signer, error) {
	if secret == "" {
		return nil, ErrSecret
	}

	keyCache.Lock()
	defer keyCache.Unlock()
	if keyCache.secret != secret {
		const passes, kibibytes, threads = 2, 19 * 1024, 1
		seed := argon2.IDKey([]byte(secret), []byte("mailraft link"), passes, kibibytes, threads, ed25519.SeedSize)
		keyCache.secret, keyCache.key = secret, ed25519.NewKeyFromSeed(seed)
	}
	return ssh.NewSignerFromKey(keyCache.key)
}

// checkKey returns ErrSecret unless the key given by the other server matches our own.
func checkKey(given ssh.PublicKey, own ssh.Signer) error {
	if !bytes.Equal(given.Marshal(), own.PublicKey().Marshal()) {
		return ErrSecret
	}
	return nil
}

// serverHandshake performs the server side of the SSH handshake. It returns the
// connection and the client's requests to open channels.
func serverHandshake(conn net.Conn, key ssh.Signer) (ssh.Conn, <-chan ssh.NewChannel, error) {
	config := &ssh.ServerConfig{PublicKeyCallback: func(_ ssh.ConnMetadata, given ssh.PublicKey) (*ssh.Permissions, error) {
		return nil, checkKey(given, key)
	}}
	config.AddHostKey(key)

	_ = conn.SetDeadline(time.Now().Add(serverHandshakeTimeout)) // only fails if conn is closed
	defer conn.SetDeadline(time.Time{})
	sshConn, channels, _, err := ssh.NewServerConn(conn, config)
	return sshConn, channels, err
}

// clientHandshake performs the client side of the SSH handshake. It returns the
// connection and the server's requests to open channels.
func clientHandshake(conn net.Conn, key ssh.Signer) (ssh.Conn, <-chan ssh.NewChannel, error) {
	_ = conn.SetDeadline(time.Now().Add(peerTimeout)) // only fails if conn is closed
	defer conn.SetDeadline(time.Time{})
	sshConn, channels, _, err := ssh.NewClientConn(conn, "", &ssh.ClientConfig{
		Auth:            []ssh.AuthMethod{ssh.PublicKeys(key)},
		HostKeyCallback: func(_ string, _ net.Addr, given ssh.PublicKey) error { return checkKey(given, key) },
	})
	return sshConn, channels, err
}
