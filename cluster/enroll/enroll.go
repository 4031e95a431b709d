// Package enroll gets a certificate of a boundary for a host, and stores it on disk.
// Members, front ends and clients of the API join with a token.
//
// The new host verifies the other side by the pin in the token, before it sends the token.
// Its key never leaves the host. Another package decides whether a token is valid.
package enroll

import (
	"context"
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
	Token    string        `cbor:"1,keyasint"`
	Member   tables.Member `cbor:"2,keyasint"`
	CSR      []byte        `cbor:"3,keyasint"`
	Frontend string        `cbor:"4,keyasint,omitempty"` // the name of a front end; Member is not used then
	Site     string        `cbor:"5,keyasint,omitempty"` // of the front end
	Client   string        `cbor:"6,keyasint,omitempty"` // the name of a client of the API
	Format   uint64        `cbor:"7,keyasint,omitempty"` // newest format of log entries that a new member knows
}

// Response is the answer to a Request.
type Response struct {
	Error    string `cbor:"1,keyasint,omitempty"`
	Boundary string `cbor:"2,keyasint"`
	Cert     []byte `cbor:"3,keyasint"`
	CA       []byte `cbor:"4,keyasint"`
	Secret   []byte `cbor:"5,keyasint"` // only for members; it decrypts the CA key
	// Generation is that of the boundary in the state of the member that answers.
	Generation uint64 `cbor:"6,keyasint,omitempty"`
	// OtherCA is also trusted while the CA is replaced.
	OtherCA []byte `cbor:"7,keyasint,omitempty"`
	Index   uint64 `cbor:"8,keyasint,omitempty"` // log index of the state that names these CAs
}

// Ask joins with the help of the member at addr. It sends the token only after the member
// has proved that it has the CA of the token.
func Ask(ctx context.Context, addr string, token pki.Token, r Request) (a Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, Time)
	defer cancel()
	conn, err := port.DialJoin(ctx, addr, token.Pin())
	if err != nil {
		return a, fmt.Errorf("join at %s: %w", addr, err)
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	r.Token = token.String()
	if err := errors.Join(writeMessage(conn, r), readMessage(conn, &a)); err != nil {
		return a, fmt.Errorf("join at %s: %w", addr, err)
	}
	if a.Error != "" {
		return a, fmt.Errorf("join at %s: %s", addr, a.Error)
	}
	if pki.Pin(a.CA) != token.Pin() {
		return a, fmt.Errorf("join at %s: the answer contains another CA than the one that was verified", addr)
	}
	return a, nil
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
		return fmt.Errorf("the message has %d bytes, but at most %d are allowed", size, sizeMax)
	}
	b := make([]byte, size)
	if _, err := io.ReadFull(r, b); err != nil {
		return err
	}
	return cbor.Unmarshal(b, v)
}
