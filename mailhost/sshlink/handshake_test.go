package sshlink

import (
	"errors"
	"net"
	"testing"

	"golang.org/x/crypto/ssh"
)

func mustDeriveKey(t *testing.T, secret string) ssh.Signer {
	t.Helper()
	key, err := deriveKey(secret)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// connectEnds returns both ends of a TCP connection. net.Pipe would deadlock,
// because both sides of an SSH handshake start by writing.
func connectEnds(t *testing.T) (client, server net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if client, err = net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); server.Close() })
	return client, server
}

func TestClientRejectsAServerWithAnotherKey(t *testing.T) {
	own := mustDeriveKey(t, "ours")
	impostor := &ssh.ServerConfig{NoClientAuth: true}
	impostor.AddHostKey(mustDeriveKey(t, "theirs"))
	client, server := connectEnds(t)
	go func() { _, _, _, _ = ssh.NewServerConn(server, impostor) }()
	if _, _, err := clientHandshake(client, own); !errors.Is(err, ErrSecret) {
		t.Errorf("got %v, want %v", err, ErrSecret)
	}
}

func TestServerRejectsAClientWithAnotherKey(t *testing.T) {
	own := mustDeriveKey(t, "ours")
	impostor := &ssh.ClientConfig{
		Auth:            []ssh.AuthMethod{ssh.PublicKeys(mustDeriveKey(t, "theirs"))},
		HostKeyCallback: ssh.InsecureIgnoreHostKey(),
	}
	client, server := connectEnds(t)
	go func() { _, _, _, _ = ssh.NewClientConn(client, "", impostor) }()
	if _, _, err := serverHandshake(server, own); err == nil {
		t.Error("the server accepted the client")
	}
}

func TestEmptySecretGivesNoKey(t *testing.T) {
	if _, err := deriveKey(""); !errors.Is(err, ErrSecret) {
		t.Errorf("deriveKey: got %v, want %v", err, ErrSecret)
	}
}
