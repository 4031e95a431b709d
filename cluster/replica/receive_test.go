package replica

import (
	"bytes"
	"encoding/binary"
	"net"
	"testing"
	"testing/synctest"

	"mailraft/internal/mail"
)

// testPeer lets a test act as the peer of a receiving member.
type testPeer struct {
	t    *testing.T
	conn net.Conn
	dec  *decoder
}

// dialAsPeer connects to member a as member 9, and exchanges hellos.
func dialAsPeer(t *testing.T, tc *testCluster) *testPeer {
	c, err := tc.net.dialFrom("x")(t.Context(), "a")
	if err != nil {
		t.Fatal(err)
	}
	c.Write(hello{version: version, role: roleUpload, from: 9, to: 1}.frame().append(nil))
	p := &testPeer{t, c, newDecoder(c, maxFrame)}
	h, err := p.dec.readHello()
	if err != nil {
		t.Fatal(err)
	}
	if h.from != 1 || h.to != 9 {
		t.Fatalf("got hello response %+v", h)
	}
	return p
}

func (p *testPeer) send(frames ...frame) {
	p.t.Helper()
	for _, f := range frames {
		if _, err := p.conn.Write(f.append(nil)); err != nil {
			p.t.Fatal(err)
		}
	}
}

// nextResponse returns the next frame, skipping pings.
func (p *testPeer) nextResponse() frame {
	p.t.Helper()
	for {
		f, err := p.dec.next()
		if err != nil {
			p.t.Fatal(err)
		}
		if f.kind != kindPing {
			return f
		}
	}
}

func beginFrame(id mail.ContentID) frame { return frame{kind: kindBegin, id: id} }

func dataFrame(id mail.ContentID, b []byte) frame { return frame{kind: kindData, id: id, data: b} }

func endFrame(id mail.ContentID, c mail.Content) frame {
	return frame{kind: kindEnd, id: id, size: c.Size, sum: c.Sum}
}

func putFrame(id mail.ContentID, c mail.Content, b []byte) frame {
	return frame{kind: kindPut, id: id, sum: c.Sum, data: b}
}

func TestReceiverResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 1, nil)
		b := randomBytes(300)
		c, _, _, err := uploadContent(tc.replicas[0], newID(), b, 300)
		if err != nil {
			t.Fatal(err)
		}
		wrongSum := c
		wrongSum.Sum++
		p := dialAsPeer(t, tc)
		defer p.conn.Close()
		id := newID()
		for _, test := range []struct {
			name   string
			frames []frame
			kind   byte
			reason byte
		}{
			{"stored content", []frame{beginFrame(c.ID), dataFrame(c.ID, b), endFrame(c.ID, c)}, kindAck, 0},
			{"stored content with another checksum", []frame{beginFrame(c.ID), dataFrame(c.ID, b), endFrame(c.ID, wrongSum)}, kindNack, reasonMismatch},
			{"stored content as PUT", []frame{putFrame(c.ID, c, b)}, kindAck, 0},
			{"wrong checksum", []frame{beginFrame(id), dataFrame(id, b), endFrame(id, wrongSum)}, kindNack, reasonMismatch},
			{"wrong checksum as PUT", []frame{putFrame(id, wrongSum, b)}, kindNack, reasonMismatch},
			{"wrong size", []frame{beginFrame(id), dataFrame(id, b), dataFrame(id, b), endFrame(id, c)}, kindNack, reasonMismatch},
			{"new upload after late frames of the refused one", []frame{dataFrame(id, b), endFrame(id, c), {kind: kindAbort, id: id},
				beginFrame(id), dataFrame(id, b), endFrame(id, c)}, kindAck, 0},
		} {
			p.send(test.frames...)
			if f := p.nextResponse(); f.kind != test.kind || f.reason != test.reason {
				t.Errorf("%s: got response %+v, want kind %d and reason %d", test.name, f, test.kind, test.reason)
			}
		}
	})
}

func TestReceiverDropsTheIdlestOfTooManyUploads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tc := newTestCluster(t, 1, nil, func(c *Config) { c.MaxOpenUploads = 4 })
		b := randomBytes(300)
		c, _, _, err := uploadContent(tc.replicas[0], newID(), b, 300)
		if err != nil {
			t.Fatal(err)
		}
		p := dialAsPeer(t, tc)
		defer p.conn.Close()
		active, idle, last := newID(), newID(), newID()
		p.send(beginFrame(active), beginFrame(idle), dataFrame(active, b), beginFrame(last))
		if f := p.nextResponse(); f.kind != kindNack || f.reason != reasonBusy || f.id != idle {
			t.Errorf("got response %+v, want a busy NACK for %s", f, idle)
		}
		p.send(putFrame(newID(), c, b))
		if f := p.nextResponse(); f.kind != kindAck {
			t.Errorf("a PUT was rejected at the limit on open uploads: %+v", f)
		}
		p.send(dataFrame(idle, b), endFrame(idle, c)) // late frames, which must be ignored
		synctest.Wait()
		if n := tc.replicas[0].incomingUploads.Load(); n != 2 {
			t.Errorf("got %d open uploads, want 2", n)
		}
		if n := tc.disks[0].openWriters(); n != 2 {
			t.Errorf("got %d open writers, want 2", n)
		}
		p.conn.Close()
		synctest.Wait()
		if n := tc.replicas[0].incomingUploads.Load(); n != 0 {
			t.Errorf("%d uploads are still open after the connection closed", n)
		}
		tc.checkNoWriters()
	})
}

func TestInvalidFramesCloseTheConnection(t *testing.T) {
	id := newID()
	for name, b := range map[string][]byte{
		"length 0":         {0, 0, 0, 0, 0},
		"excessive length": {0xff, 0xff, 0xff, 0xff, kindData},
		"PULL":             frame{kind: kindPull, id: id}.append(nil),
		"BEGIN twice":      beginFrame(id).append(beginFrame(id).append(nil)),
		"DATA without any": dataFrame(id, nil).append(nil),
		"negative size":    frame{kind: kindEnd, id: id, size: -1}.append(nil),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc := newTestCluster(t, 1, nil)
				p := dialAsPeer(t, tc)
				defer p.conn.Close()
				p.conn.Write(b)
				for {
					if _, err := p.dec.next(); err != nil {
						break
					}
				}
				synctest.Wait()
				tc.checkNoWriters()
			})
		})
	}
}

func TestWrongHelloIsRejectedAfterResponse(t *testing.T) {
	for name, h := range map[string]hello{
		"other version": {version: 2, role: roleUpload, from: 9, to: 1},
		"other member":  {version: 1, role: roleUpload, from: 9, to: 5},
		"unknown role":  {version: 1, role: 7, from: 9, to: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc := newTestCluster(t, 1, nil)
				c, err := tc.net.dialFrom("x")(t.Context(), "a")
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				c.Write(h.frame().append(nil))
				d := newDecoder(c, maxFrame)
				answer, err := d.readHello()
				if err != nil {
					t.Fatal(err)
				}
				if answer.version != version || answer.from != 1 {
					t.Errorf("got response %+v", answer)
				}
				if _, err := d.next(); err == nil {
					t.Error("the connection is still open")
				}
			})
		})
	}
}

func FuzzDecoder(f *testing.F) {
	id := newID()
	for _, fr := range []frame{
		hello{version: 1, role: 1, from: 1, to: 2}.frame(), {kind: kindPing}, {kind: kindBegin, id: id},
		{kind: kindData, id: id, data: []byte("x")}, {kind: kindEnd, id: id, size: 1, sum: 2, notAfter: 3},
		{kind: kindPut, id: id, sum: 7, data: []byte("body")}, {kind: kindAck, id: id, size: 1}, {kind: kindNack, id: id, reason: 1},
		{kind: kindPull, id: id}, {kind: kindAbort, id: id},
	} {
		f.Add(fr.append(nil))
		f.Add(append(fr.append(nil), fr.append(nil)[:6]...))
	}
	f.Add(binary.BigEndian.AppendUint32(nil, 1<<31))
	f.Fuzz(func(t *testing.T, b []byte) {
		d := newDecoder(bytes.NewReader(b), maxFrame)
		var encoded []byte
		for {
			fr, err := d.next()
			if err != nil {
				break
			}
			if len(fr.data) > maxData {
				t.Fatalf("a frame has %d bytes of data", len(fr.data))
			}
			if fr.size < 0 {
				t.Fatalf("a frame has size %d", fr.size)
			}
			encoded = fr.append(encoded)
		}
		if !bytes.HasPrefix(b, encoded) {
			t.Fatal("re-encoding the decoded frames gave different bytes")
		}
	})
}
