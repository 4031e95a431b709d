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

// Both servers derive one SSH key from the secret of the pair, and each accepts only that key from the other.

const (
	peerTimeout   = 20 * time.Second
	secretTimeout = 3 * time.Second // for the handshake of a client, which may be a stranger
)

// ErrSecret means that the other server has another doveadm password.
var ErrSecret = errors.New("shared secret mismatch")

// lastKey caches the key of the last secret. A key is costly, and a server that is down is dialled every few seconds.
var lastKey struct {
	sync.Mutex
	secret string
	key    ed25519.PrivateKey
}

// deriveKey returns the key of both servers. Each client can see its public half, so Argon2 slows down guesses of a weak secret.
func deriveKey(secret string) (ssh.Signer, error) {
	if secret == "" {
		return nil, ErrSecret
	}

	lastKey.Lock()
	defer lastKey.Unlock()
	if lastKey.secret != secret {
		const passes, kibibytes, threads = 2, 19 * 1024, 1
		seed := argon2.IDKey([]byte(secret), []byte("mailraft link"), passes, kibibytes, threads, ed25519.SeedSize)
		lastKey.secret, lastKey.key = secret, ed25519.NewKeyFromSeed(seed)
	}
	return ssh.NewSignerFromKey(lastKey.key)
}

// checkKey returns ErrSecret unless the other server has the same key as this one.
func checkKey(given ssh.PublicKey, own ssh.Signer) error {
	if !bytes.Equal(given.Marshal(), own.PublicKey().Marshal()) {
		return ErrSecret
	}
	return nil
}

// acceptClient is the server's half of the handshake. It also returns the channels that the client opens.
func acceptClient(conn net.Conn, key ssh.Signer) (ssh.Conn, <-chan ssh.NewChannel, error) {
	config := &ssh.ServerConfig{PublicKeyCallback: func(_ ssh.ConnMetadata, given ssh.PublicKey) (*ssh.Permissions, error) {
		return nil, checkKey(given, key)
	}}
	config.AddHostKey(key)

	_ = conn.SetDeadline(time.Now().Add(secretTimeout)) // fails only if conn is closed
	defer conn.SetDeadline(time.Time{})
	secured, channels, _, err := ssh.NewServerConn(conn, config)
	return secured, channels, err
}

// logIn is the client's half of the handshake. It also returns the channels that the server opens.
func logIn(conn net.Conn, key ssh.Signer) (ssh.Conn, <-chan ssh.NewChannel, error) {
	_ = conn.SetDeadline(time.Now().Add(peerTimeout)) // fails only if conn is closed
	defer conn.SetDeadline(time.Time{})
	secured, channels, _, err := ssh.NewClientConn(conn, "", &ssh.ClientConfig{
		Auth:            []ssh.AuthMethod{ssh.PublicKeys(key)},
		HostKeyCallback: func(_ string, _ net.Addr, given ssh.PublicKey) error { return checkKey(given, key) },
	})
	return secured, channels, err
}
