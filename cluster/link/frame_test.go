package link

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"mailraft/internal/mail"

	"github.com/hashicorp/go-hclog"
)

func TestInvalidRequestsCloseTheConnection(t *testing.T) {
	request := func(call uint64) []byte { return appendFrame(nil, frameRequest, call, make([]byte, requestHeaderSize)) }
	var tooMany []byte
	for i := range maxSlots + 1 {
		tooMany = append(tooMany, request(uint64(i))...)
	}
	for name, input := range map[string][]byte{
		"HTTP":                    bytes.Repeat([]byte("GET / HTTP/1.1\r\n"), 10),
		"length too large":        binary.BigEndian.AppendUint32(nil, maxLength+1),
		"largest possible length": {0xff, 0xff, 0xff, 0xff, 1},
		"length too small":        {0, 0, 0, 8, 1, 0, 0, 0, 0, 0, 0, 0, 0},
		"unknown type":            appendFrame(nil, 99, 1),
		"type zero":               appendFrame(nil, 0, 1),
		"an answer":               appendFrame(nil, frameResponse, 1),
		"request without kind":    appendFrame(nil, frameRequest, 1, []byte{0, 0}),
		"call number used twice":  append(request(1), request(1)...),
		"too many calls":          tooMany,
	} {
		t.Run(name, func(t *testing.T) {
			testLink(t, waitForCancel, func(t *testing.T, l *pipeListener, _ *Client) {
				c, err := l.dial(t.Context(), "a")
				if err != nil {
					t.Fatal(err)
				}
				go c.Write(append(input, make([]byte, 16)...)) // may fail when the connection closes
				io.Copy(io.Discard, c)                         // returns when the connection closes
			})
		})
	}
}

func TestServerEndsAfterAnIncompleteRequest(t *testing.T) {
	testLink(t, waitForCancel, func(t *testing.T, l *pipeListener, _ *Client) {
		c, err := l.dial(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		request := appendFrame(nil, frameRequest, 1, make([]byte, requestHeaderSize))
		if _, err := c.Write(append(request, request[:10]...)); err != nil {
			t.Fatal(err)
		}
		c.Close()
	})
}

func TestInvalidResponsesFailTheCall(t *testing.T) {
	for name, output := range map[string][]byte{
		"HTTP":                bytes.Repeat([]byte("HTTP/1.1 400 Bad Request\r\n"), 10),
		"length too large":    {0xff, 0xff, 0xff, 0xff, 2},
		"a request":           appendFrame(nil, frameRequest, 1, make([]byte, requestHeaderSize)),
		"call is not pending": appendFrame(nil, frameResponse, 7),
		"incomplete answer":   appendFrame(nil, frameResponse, 1, []byte("hello"))[:15],
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newPipeListener()
				var server sync.WaitGroup
				server.Go(func() {
					conn, err := l.Accept()
					if err != nil {
						return
					}
					go io.Copy(io.Discard, conn)
					conn.Write(output)
					time.Sleep(time.Second)
					conn.Close()
				})
				c := NewClient(l.dial, hclog.NewNullLogger())
				if _, err := c.Call(context.Background(), "a", 1, nil); !errors.Is(err, ErrUnknownOutcome) && !errors.Is(err, ErrUnreachable) {
					t.Errorf("the call returned %v", err)
				}
				l.Close()
				c.Close()
				server.Wait()
			})
		})
	}
}

func TestInvalidReply(t *testing.T) {
	for _, body := range [][]byte{nil, {1}, {1, 2, 9, 'x'}} {
		if err := decodeError(frame{typ: frameSMTPError, body: body}); !errors.Is(err, errFrame) {
			t.Errorf("%v was decoded as %v", body, err)
		}
	}
}

func FuzzFrame(f *testing.F) {
	f.Add(appendFrame(nil, frameRequest, 7, []byte{0, 0, 1, 0, 3}, []byte("body")))
	f.Add(appendError(nil, 8, mail.Replyf(550, "5.1.1", "no such user")))
	f.Add(appendError(nil, 9, errors.New("x")))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, 1, 2, 3})
	f.Fuzz(func(t *testing.T, in []byte) {
		r := bytes.NewReader(in)
		fr, err := readFrame(r)
		if err != nil {
			return
		}
		if len(fr.body) > maxLength {
			t.Fatalf("the body has %d bytes", len(fr.body))
		}
		if encoded := appendFrame(nil, fr.typ, fr.callID, fr.body); !bytes.Equal(encoded, in[:len(in)-r.Len()]) {
			t.Fatalf("%x was decoded and encoded as %x", in, encoded)
		}
		if fr.typ != frameSMTPError && fr.typ != frameTextError {
			return
		}
		out, err := readFrame(bytes.NewReader(appendError(nil, fr.callID, decodeError(fr))))
		if err != nil {
			t.Fatal(err)
		}
		if out.typ == fr.typ && len(fr.body) <= maxText && fr.typ == frameSMTPError && !bytes.Equal(out.body, fr.body) {
			t.Fatalf("reply %x was decoded and encoded as %x", fr.body, out.body)
		}
	})
}

func appendError(b []byte, call uint64, err error) []byte {
	kind, body := encodeError(err)
	return appendFrame(b, kind, call, body)
}
