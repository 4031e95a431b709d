package wire

import (
	"bytes"
	"errors"
	"io"
	"net/netip"
	"strings"
	"testing"
	"testing/iotest"
)

func proxied(client, server string) proxyHeader {
	return proxyHeader{client: netip.MustParseAddrPort(client), server: netip.MustParseAddrPort(server)}
}

// proxyV2 builds a version 2 header. head holds the command and address family bytes.
func proxyV2(head string, size int, body string) string {
	return proxySignature + head + string([]byte{byte(size >> 8), byte(size)}) + body
}

func TestReadProxyHeader(t *testing.T) {
	four := proxied("192.0.2.1:1025", "198.51.100.2:25")
	six := proxied("[2001:db8::1]:65535", "[2001:db8::2]:25")
	for _, c := range []struct {
		name, in string
		want     proxyHeader
	}{
		{"v1 TCP4", "PROXY TCP4 192.0.2.1 198.51.100.2 1025 25\r\n", four},
		{"v1 TCP6", "PROXY TCP6 2001:db8::1 2001:db8::2 65535 25\r\n", six},
		{"v1 longest", "PROXY TCP6 ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff 65535 65535\r\n",
			proxied("[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535", "[ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535")},
		{"v1 unknown", "PROXY UNKNOWN\r\n", proxyHeader{}},
		{"v1 unknown with addresses", "PROXY UNKNOWN ff:: x 1 2\r\n", proxyHeader{}},
		{"v2 TCP4", proxyV2("\x21\x11", 12, "\xc0\x00\x02\x01\xc6\x33\x64\x02\x04\x01\x00\x19"), four},
		{"v2 TCP4 with TLVs", proxyV2("\x21\x11", 16, "\xc0\x00\x02\x01\xc6\x33\x64\x02\x04\x01\x00\x19\x04\x00\x01x"), four},
		{"v2 TCP6", proxyV2("\x21\x21", 36, "\x20\x01\x0d\xb8"+strings.Repeat("\x00", 11)+"\x01\x20\x01\x0d\xb8"+strings.Repeat("\x00", 11)+"\x02\xff\xff\x00\x19"), six},
		{"v2 local", proxyV2("\x20\x00", 0, ""), proxyHeader{local: true}},
		{"v2 local with addresses", proxyV2("\x20\x11", 12, "123456789012"), proxyHeader{local: true}},
		{"v2 unspecified", proxyV2("\x21\x00", 3, "abc"), proxyHeader{}},
		{"v2 Unix", proxyV2("\x21\x31", 216, strings.Repeat("x", 216)), proxyHeader{}},
	} {
		for _, wrap := range []func(io.Reader) io.Reader{func(r io.Reader) io.Reader { return r }, iotest.OneByteReader} {
			r := strings.NewReader(c.in + "EHLO")
			h, err := readProxyHeader(wrap(r))
			if err != nil {
				t.Errorf("%s: %v", c.name, err)
			}
			if h != c.want {
				t.Errorf("%s: got %+v, want %+v", c.name, h, c.want)
			}
			if rest, _ := io.ReadAll(r); string(rest) != "EHLO" {
				t.Errorf("%s: %q is left after the header, want EHLO", c.name, rest)
			}
		}
		for n := 1; n < len(c.in); n++ {
			if _, err := readProxyHeader(strings.NewReader(c.in[:n])); !errors.Is(err, errProxyHeader) {
				t.Errorf("%s: after %d bytes got error %v", c.name, n, err)
			}
		}
	}
}

func TestMalformedProxyHeader(t *testing.T) {
	for _, in := range []string{
		"EHLO client.example\r\n",
		"PROXY \r\n123456",
		"PROXY TCP4 192.0.2.1 198.51.100.2 1025\r\n",
		"PROXY TCP4 192.0.2.1 198.51.100.2 1025 25 x\r\n",
		"PROXY TCP4  192.0.2.1 198.51.100.2 1025 25\r\n",
		"PROXY TCP4 2001:db8::1 2001:db8::2 1025 25\r\n",
		"PROXY TCP6 192.0.2.1 198.51.100.2 1025 25\r\n",
		"PROXY TCP6 fe80::1%eth0 2001:db8::2 1025 25\r\n",
		"PROXY TCP4 192.0.2.1 198.51.100.2 65536 25\r\n",
		"PROXY TCP4 192.0.2.1 198.51.100.2 +25 25\r\n",
		"PROXY TCP4 192.0.2.1 198.51.100.2 025 25\r\n",
		"PROXY TCP4 192.0.2.1 198.51.100.2 -1 25\r\n",
		"PROXY UDP4 192.0.2.1 198.51.100.2 1 25\r\n",
		"PROXY UNKNOWNX\r\n",
		"PROXY UNKNOWN " + strings.Repeat("x", 100) + "\r\n",
		"PROXY TCP4 192.0.2.1 198.51.100.2 1025 25\n" + strings.Repeat("x", 100),
		"proxy tcp4 192.0.2.1 198.51.100.2 1025 25\r\n",
		proxyV2("\x11\x11", 12, "123456789012"),
		proxyV2("\x22\x11", 12, "123456789012"),
		proxyV2("\x21\x11", 11, "12345678901"),
		proxyV2("\x21\x21", 35, strings.Repeat("x", 35)),
		proxyV2("\x21\x12", 12, "123456789012"),
		proxyV2("\x21\x41", 12, "123456789012"),
		proxyV2("\x21\x00", 4097, strings.Repeat("x", 4097)),
		proxyV2("\x20\x00", 65535, strings.Repeat("x", 65535)),
	} {
		if h, err := readProxyHeader(strings.NewReader(in)); !errors.Is(err, errProxyHeader) {
			t.Errorf("%.80q: got %+v and error %v", in, h, err)
		}
	}
}

func TestConnectionErrorIsNotMalformedProxyHeader(t *testing.T) {
	if _, err := readProxyHeader(strings.NewReader("")); err != io.EOF {
		t.Errorf("empty connection: got error %v, want EOF", err)
	}
	_, err := readProxyHeader(iotest.ErrReader(io.ErrClosedPipe))
	if !errors.Is(err, io.ErrClosedPipe) || errors.Is(err, errProxyHeader) {
		t.Errorf("closed connection: got error %v", err)
	}
}

// FuzzProxyHeader checks that a header's length is bounded and that its
// addresses are either both valid or both unknown.
func FuzzProxyHeader(f *testing.F) {
	for _, s := range []string{
		"PROXY TCP4 192.0.2.1 198.51.100.2 1025 25\r\nx", "PROXY UNKNOWN\r\n", "PROXY TCP6 ::1 ::2 1 2\r\n",
		proxyV2("\x20\x00", 0, ""), proxyV2("\x21\x11", 13, "1234567890123"), proxyV2("\x21\x21", 36, strings.Repeat("x", 36)),
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		r := bytes.NewReader(in)
		h, err := readProxyHeader(r)
		if err != nil {
			return
		}
		if used := len(in) - r.Len(); used > len(proxySignature)+4+maxProxyBody {
			t.Fatalf("%q: the header has %d bytes", in, used)
		}
		if h.client.IsValid() != h.server.IsValid() {
			t.Fatalf("%q: only one address is valid: %+v", in, h)
		}
		if h.local && h.client.IsValid() {
			t.Fatalf("%q: a local connection has a client: %+v", in, h)
		}
	})
}
