package enroll

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net"

	"mailraft/cluster/pki"
	"mailraft/internal/mail"
)

// A host that has the cluster's join secret doesn't need a token. It precedes
// its request with an exchange of proofs, which authenticates both sides:
//
//	client: Request{Proof}
//	server: Response{Proof}, only if the client's is valid
//	client: Request{Expected, ...}
//	server: Response
//
// Package formation decides what to ask, and how to answer.

// Expected identifies the sender of a request as one of the members that the
// configuration file lists.
type Expected struct {
	// IsInquiry asks for the server's Report. The other fields are then unused.
	IsInquiry bool `cbor:"1,keyasint,omitempty"`
	// Nonce is the random number behind the Process in the sender's Report.
	Nonce uint64 `cbor:"2,keyasint,omitempty"`
	// Former is set if the sender still has the data of the member with that ID.
	// Instead of joining, it asks whether it may set the data aside.
	Former mail.MemberID `cbor:"3,keyasint,omitempty"`
	// Fingerprint identifies the secret that the sender proved. Serve sets it.
	Fingerprint string `cbor:"-"`
}

// Report is a host's description of its configuration and data.
type Report struct {
	Name             string            `cbor:"1,keyasint"`
	Cluster          string            `cbor:"2,keyasint"` // cluster.name
	Members          map[string]string `cbor:"3,keyasint"` // cluster.members
	Witness          string            `cbor:"4,keyasint,omitempty"`
	ForbidsFormation bool              `cbor:"5,keyasint,omitempty"`

	// Process changes when a waiting host restarts; see [ProcessOf]. It's zero for
	// a running member.
	Process   uint64 `cbor:"6,keyasint,omitempty"`
	IsEmpty   bool   `cbor:"7,keyasint,omitempty"`  // it has no data, and isn't about to get any
	Boundary  string `cbor:"8,keyasint,omitempty"`  // ID of the cluster that its data belongs to, if known
	HasQuorum bool   `cbor:"9,keyasint,omitempty"`  // it's running as a member, and holds a lease
	Waiting   string `cbor:"10,keyasint,omitempty"` // why it isn't running as a member, for display

	Member mail.MemberID `cbor:"11,keyasint,omitempty"` // zero unless it's running as a member
}

// ProcessOf returns the Report.Process of a host that chose nonce. It's a hash,
// so that reading a host's report isn't enough to send requests in its name. It's
// never zero.
func ProcessOf(nonce uint64) uint64 {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(nil, nonce))
	return max(binary.BigEndian.Uint64(sum[:]), 1)
}

// ErrWrongSecret means that the two ends of a connection don't have the same join secret.
var ErrWrongSecret = errors.New("the join secrets don't match; copy the same cluster.join-secret-file to every host")

// Ask sends r on conn, a Join connection, once both sides have proved that they
// have secret. r.Expected must be set. A rejection is returned as an error, and
// a failed proof as [ErrWrongSecret]. Ask closes conn.
func Ask(ctx context.Context, conn net.Conn, secret pki.JoinSecret, r Request) (Response, error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	binding, err := channelBinding(conn)
	if err != nil {
		return Response{}, err
	}
	response, err := roundTrip(conn, Request{Proof: secret.Proof(pki.ClientSide, binding)})
	if err != nil {
		return Response{}, err
	}
	if !hmac.Equal(response.Proof, secret.Proof(pki.ServerSide, binding)) {
		return Response{}, ErrWrongSecret
	}

	response, err = roundTrip(conn, r)
	if err == nil && response.Error != "" {
		err = errors.New(response.Error)
	}
	return response, err
}

// readProvenRequest checks a client's proof, sends ours, and returns the request
// that follows. The client isn't told why its proof failed, since it could be anyone.
func readProvenRequest(conn net.Conn, proof []byte, loadSecret func() (pki.JoinSecret, error)) (r Request, err error) {
	binding, err := channelBinding(conn)
	if err != nil {
		return r, err
	}
	secret, err := loadSecret()
	if err != nil || !hmac.Equal(proof, secret.Proof(pki.ClientSide, binding)) {
		return r, errors.Join(ErrWrongSecret, writeMessage(conn, Response{}))
	}

	if err := writeMessage(conn, Response{Proof: secret.Proof(pki.ServerSide, binding)}); err != nil {
		return r, err
	}
	if err := readMessage(conn, &r); err != nil {
		return r, err
	}
	if r.Expected == nil {
		return r, errors.New("the request that follows a proof must be from an expected member")
	}
	r.Expected.Fingerprint = secret.Fingerprint()
	return r, nil
}

// boundConn is a connection with a TLS channel binding, such as a port.Conn.
type boundConn interface {
	ChannelBinding() ([]byte, error)
}

func channelBinding(conn net.Conn) ([]byte, error) {
	bound, ok := conn.(boundConn)
	if !ok {
		return nil, fmt.Errorf("a %T has no channel binding", conn)
	}
	return bound.ChannelBinding()
}
