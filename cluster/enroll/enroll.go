// Package enroll gets a host its certificate for a boundary, and stores it on disk. Members and clients of the API join
// with a token from an operator.
//
// The token contains the pin of the boundary's CA, which is the hash of its key. The new host
// verifies the other side by the pin before it sends the token. The host's key never leaves the
// host. Another package decides whether a token is valid.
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

// Time limits an enrolment.
const Time = 30 * time.Second

// sizeMax limits a request and an answer in bytes. Each is sent as CBOR, after its length
// in four bytes.
const sizeMax = 64 << 10

// Request is sent by a host that wants to join.
type Request struct {
	Token  string        `cbor:"1,keyasint"`
	Member tables.Member `cbor:"2,keyasint"`           // describes a new member
	CSR    []byte        `cbor:"3,keyasint"`           // certificate request in DER
	Client string        `cbor:"6,keyasint,omitempty"` // the name of a client of the API; Member is not used then
	Format uint64        `cbor:"7,keyasint,omitempty"` // newest format of log entries that a new member knows
}

// Response is the answer to a Request.
type Response struct {
	Error    string `cbor:"1,keyasint,omitempty"`
	Boundary string `cbor:"2,keyasint"`
	Cert     []byte `cbor:"3,keyasint"`
	CA       []byte `cbor:"4,keyasint"`
	Secret   []byte `cbor:"5,keyasint"` // only for members; it decrypts the CA key
	// OtherCA is also trusted while the CA is replaced.
	OtherCA []byte `cbor:"7,keyasint,omitempty"`
	Index   uint64 `cbor:"8,keyasint,omitempty"` // log index of the state that names these CAs
	Witness bool   `cbor:"9,keyasint,omitempty"` // the new member is a witness
}

// Ask joins with the help of the member at addr. It sends the token only after the member
// has proved that it has the CA of the token.
func Ask(ctx context.Context, addr string, token pki.Token, r Request) (response Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, Time)
	defer cancel()

	conn, err := port.DialJoin(ctx, addr, token.Pin())
	if errors.As(err, new(tls.RecordHeaderError)) {
		return response, fmt.Errorf(`join at %s: not a cluster port (possibly SMTP or HTTP); `+
			`use an address listed by "mailraft boundary members"`, addr)
	}
	if err != nil {
		return response, fmt.Errorf("join at %s: %w", addr, err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	r.Token = token.String()
	if err := errors.Join(writeMessage(conn, r), readMessage(conn, &response)); err != nil {
		return response, fmt.Errorf("join at %s: %w", addr, err)
	}

	if response.Error != "" {
		return response, fmt.Errorf("join at %s: %s", addr, response.Error)
	}
	if pki.Pin(response.CA) != token.Pin() {
		return response, fmt.Errorf("join at %s: the CA in the response does not match the verified CA", addr)
	}
	return response, nil
}

// Serve answers the request of a host that joins.
func Serve(conn net.Conn, f func(Request) Response) {
	_ = conn.SetDeadline(time.Now().Add(Time))
	var r Request
	if err := readMessage(conn, &r); err != nil {
		return
	}
	_ = writeMessage(conn, f(r)) // if it fails, the host asks again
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
	if size > sizeMax {
		return fmt.Errorf("message too large: %d bytes, limit is %d", size, sizeMax)
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(r, b); err != nil {
		return err
	}
	return cbor.Unmarshal(b, v)
}
