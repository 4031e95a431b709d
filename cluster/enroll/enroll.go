// Package enroll obtains a host's certificate for a cluster and stores it on
// disk. Both members and API clients enroll this way, using a join token issued
// by an administrator.
//
// The token includes a pin (the hash of the cluster CA's public key), which the
// joining host uses to authenticate the cluster before revealing the token. The
// host's private key never leaves the host. A member can use the join secret
// instead of a token; see [Ask].
//
// Start with [Join], which performs the exchange and saves the result. [Serve]
// is the cluster's side, although validating the token is left to its caller.
// [Credentials] loads and updates the saved files.
package enroll

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"mailraft/cluster/pki"
	"mailraft/cluster/port"
	"mailraft/fsm/tables"

	"github.com/fxamacker/cbor/v2"
)

// Timeout is the time limit for an enrollment.
const Timeout = 30 * time.Second

// maxSize is the maximum size of a request or response, in bytes. Each is
// encoded as CBOR with a 4-byte big-endian length prefix.
const maxSize = 64 << 10

// Request is sent by a host that wants to join the cluster.
type Request struct {
	Token  string        `cbor:"1,keyasint"`
	Member tables.Member `cbor:"2,keyasint"`           // describes the new member
	CSR    []byte        `cbor:"3,keyasint"`           // DER-encoded certificate signing request
	Client string        `cbor:"6,keyasint,omitempty"` // name of an API client; if set, Member is ignored
	Format uint64        `cbor:"7,keyasint,omitempty"` // newest log entry format the new member supports
	Proof  []byte        `cbor:"8,keyasint,omitempty"` // see secret.go
	// Expected takes the place of Token. Serve only passes it on if the sender has
	// proved that it has the join secret.
	Expected *Expected `cbor:"9,keyasint,omitempty"`
}

// Response is the cluster's response to a Request. If the request was rejected,
// Error gives the reason. Certificates are DER-encoded.
type Response struct {
	Error string `cbor:"1,keyasint,omitempty"`
	// Boundary is the cluster's ID.
	Boundary string `cbor:"2,keyasint"`
	Cert     []byte `cbor:"3,keyasint"`
	CA       []byte `cbor:"4,keyasint"`
	Secret   []byte `cbor:"5,keyasint"` // decrypts the CA key in the replicated state; only sent to members
	// OtherCA is a second CA to trust during a CA rotation.
	OtherCA []byte `cbor:"7,keyasint,omitempty"`
	Index   uint64 `cbor:"8,keyasint,omitempty"` // log index of the state that these CAs were read from
	// Witness is set if the new member is a witness.
	Witness bool `cbor:"9,keyasint,omitempty"`
	// IsTemporary is set if Error may go away by itself, as a lack of quorum can.
	IsTemporary bool `cbor:"10,keyasint,omitempty"`

	Proof  []byte  `cbor:"11,keyasint,omitempty"` // see secret.go
	Report *Report `cbor:"12,keyasint,omitempty"` // the answer to an inquiry
	// IsFormer is set along with Error if the requested ID is a former member's.
	IsFormer bool `cbor:"13,keyasint,omitempty"`
	// IsUnanimous is set if Error follows from the up-to-date replicated state, so
	// that any other member would give the same answer for now.
	IsUnanimous bool `cbor:"14,keyasint,omitempty"`
	// Format is the cluster's log entry format. Zero means 1.
	Format uint64 `cbor:"15,keyasint,omitempty"`
}

// A TemporaryError means that the member couldn't be reached or couldn't decide
// on the request, so it's worth trying again.
type TemporaryError struct{ error }

// Unwrap returns the underlying error.
func (e TemporaryError) Unwrap() error { return e.error }

// Exchange sends a join request to the member at addr and returns its response,
// without storing anything. The token is sent only after the member has
// presented a certificate from the pinned CA. A rejection is returned as an
// error.
func Exchange(ctx context.Context, addr string, token pki.Token, r Request) (response Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()

	conn, err := port.DialJoin(ctx, addr, token.Pin())
	if errors.As(err, new(tls.RecordHeaderError)) {
		return response, fmt.Errorf(`join at %s: not a cluster port (possibly SMTP or HTTP); `+
			`use an address listed by "mailraft boundary members"`, addr)
	}
	if errors.As(err, new(net.Error)) || errors.Is(err, io.EOF) {
		err = TemporaryError{fmt.Errorf("%w; check that the member is running and that no firewall blocks this port", err)}
	}
	if err != nil {
		return response, fmt.Errorf("join at %s: %w", addr, err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	r.Token = token.String()
	if response, err = roundTrip(conn, r); err != nil {
		return response, TemporaryError{fmt.Errorf("join at %s: %w", addr, err)}
	}

	if response.Error != "" {
		err := fmt.Errorf("join at %s: %s", addr, response.Error)
		if response.IsTemporary {
			err = TemporaryError{err}
		}
		return response, err
	}
	if pki.Pin(response.CA) != token.Pin() {
		return response, fmt.Errorf("join at %s: the CA in the response does not match the verified CA", addr)
	}
	return response, nil
}

// Serve reads one join request from conn, passes it to f and writes the
// response. loadSecret returns the join secret, or an error if there's none. Serve
// doesn't close conn. If the client's proof is wrong, the error wraps
// [ErrWrongSecret].
func Serve(conn net.Conn, loadSecret func() (pki.JoinSecret, error), f func(Request) Response) error {
	_ = conn.SetDeadline(time.Now().Add(Timeout))
	var r Request
	err := readMessage(conn, &r)
	r.Expected = nil // it hasn't proved anything yet
	if err == nil && r.Proof != nil {
		r, err = readProvenRequest(conn, r.Proof, loadSecret)
	}
	if err != nil {
		return err
	}
	return writeMessage(conn, f(r))
}

func roundTrip(conn net.Conn, r Request) (response Response, err error) {
	if err := writeMessage(conn, r); err != nil {
		return response, err
	}
	err = readMessage(conn, &response)
	return response, err
}

func writeMessage(w io.Writer, v any) error {
	b, err := cbor.Marshal(v)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...))
	return err
}

func readMessage(r io.Reader, v any) error {
	var n [4]byte
	if _, err := io.ReadFull(r, n[:]); err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(n[:])
	if size > maxSize {
		return fmt.Errorf("message too large: %d bytes, limit is %d", size, maxSize)
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(r, b); err != nil {
		return err
	}
	return cbor.Unmarshal(b, v)
}
