package wire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strconv"
	"strings"
)

// proxyHeader is a parsed header of HAProxy's PROXY protocol, which a load
// balancer sends at the start of a connection to pass on the client's address.
// Version 1 is a line of text, and version 2 is binary. We parse the header
// strictly, because relay permission and limits depend on that address.
type proxyHeader struct {
	// local is set if the load balancer is connecting on its own behalf, such
	// as for a health check.
	local bool
	// client and server are the endpoints of the client's connection to the
	// load balancer. They're zero if the load balancer didn't provide them.
	client, server netip.AddrPort
}

// errProxyHeader indicates a missing, invalid or truncated header. The
// connection can't be used afterward.
var errProxyHeader = errors.New("malformed PROXY header")

const (
	proxySignature = "\r\n\r\n\x00\r\nQUIT\n" // starts a version 2 header
	maxProxyLine   = 107                      // version 1 header length, including CRLF
	maxProxyBody   = 4096                     // version 2 length of the addresses and extra fields (TLVs)

	// Values of the byte in a version 2 header that holds the version (high
	// four bits) and the command (low four bits).
	proxyLocal, proxyProxied = 0x20, 0x21
	// Values of the version 2 address family and protocol byte.
	proxyUnspecified, proxyTCP4, proxyTCP6, proxyUnix = 0x00, 0x11, 0x21, 0x31
	// Bytes taken up by the two addresses and two ports in a version 2 header.
	proxyTCP4Size, proxyTCP6Size = 12, 36
)

// readProxyHeader reads a PROXY header from r without reading past its end. It
// returns an error wrapping errProxyHeader if the header is malformed, or
// io.EOF if the connection was closed before the first byte.
func readProxyHeader(r io.Reader) (proxyHeader, error) {
	var start [len(proxySignature)]byte // a header of either version is longer than this
	if _, err := io.ReadFull(r, start[:1]); err != nil {
		return proxyHeader{}, err
	}
	if err := readProxyBytes(r, start[1:]); err != nil {
		return proxyHeader{}, err
	}
	if string(start[:]) == proxySignature {
		return readProxyBinary(r)
	}
	if !bytes.HasPrefix(start[:], []byte("PROXY ")) {
		return proxyHeader{}, fmt.Errorf("%w: starts with %q", errProxyHeader, start)
	}
	return readProxyLine(r, start[:])
}

// readProxyBytes is like io.ReadFull, but reports EOF as errProxyHeader.
func readProxyBytes(r io.Reader, b []byte) error {
	_, err := io.ReadFull(r, b)
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return fmt.Errorf("%w: connection closed", errProxyHeader)
	}
	return err
}

// readProxyLine reads the rest of a version 1 header that starts with line. It
// reads one byte at a time to avoid consuming the client's data.
func readProxyLine(r io.Reader, line []byte) (proxyHeader, error) {
	for !bytes.HasSuffix(line, []byte("\r\n")) {
		if len(line) == maxProxyLine {
			return proxyHeader{}, fmt.Errorf("%w: longer than %d bytes", errProxyHeader, maxProxyLine)
		}
		var b [1]byte
		if err := readProxyBytes(r, b[:]); err != nil {
			return proxyHeader{}, err
		}
		line = append(line, b[0])
	}
	h, ok := parseProxyLine(string(line[:len(line)-2]))
	if !ok {
		return h, fmt.Errorf("%w: %q", errProxyHeader, line)
	}
	return h, nil
}

// parseProxyLine parses a line such as "PROXY TCP4 192.0.2.1 192.0.2.2 50000
// 25". "PROXY UNKNOWN" is valid too, and yields a header without addresses.
func parseProxyLine(line string) (h proxyHeader, ok bool) {
	if line == "PROXY UNKNOWN" || strings.HasPrefix(line, "PROXY UNKNOWN ") {
		return h, true
	}
	words := strings.Split(line, " ")
	if len(words) != 6 {
		return h, false
	}
	family := words[1]
	if family != "TCP4" && family != "TCP6" {
		return h, false
	}
	clientIP, serverIP, clientPort, serverPort := words[2], words[3], words[4], words[5]
	var clientOK, serverOK bool
	h.client, clientOK = parseProxyAddr(clientIP, clientPort, family == "TCP4")
	h.server, serverOK = parseProxyAddr(serverIP, serverPort, family == "TCP4")
	return h, clientOK && serverOK
}

func parseProxyAddr(addr, port string, ipv4 bool) (netip.AddrPort, bool) {
	a, err := netip.ParseAddr(addr)
	if err != nil || a.Is4() != ipv4 || a.Zone() != "" {
		return netip.AddrPort{}, false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil || port != strconv.FormatUint(n, 10) {
		return netip.AddrPort{}, false
	}
	return netip.AddrPortFrom(a, uint16(n)), true
}

// readProxyBinary reads the rest of a version 2 header, after the signature: a
// command byte, an address family byte, the 2-byte length of the body, and the
// body itself. The body starts with the client address, server address, client
// port and server port, in that order. Any further fields are ignored.
func readProxyBinary(r io.Reader) (h proxyHeader, err error) {
	var head [4]byte
	if err := readProxyBytes(r, head[:]); err != nil {
		return h, err
	}
	size := int(binary.BigEndian.Uint16(head[2:]))
	if size > maxProxyBody {
		return h, fmt.Errorf("%w: longer than %d bytes", errProxyHeader, maxProxyBody)
	}

	body := make([]byte, size)
	if err := readProxyBytes(r, body); err != nil {
		return h, err
	}

	command, family := head[0], head[1]
	switch {
	case command == proxyLocal:
		return proxyHeader{local: true}, nil
	case command != proxyProxied:
		return h, fmt.Errorf("%w: unknown version or command %#x", errProxyHeader, command)
	case family == proxyTCP4 && size >= proxyTCP4Size:
		h.client = decodeProxyAddr(body[0:4], body[8:10])
		h.server = decodeProxyAddr(body[4:8], body[10:12])
		return h, nil
	case family == proxyTCP6 && size >= proxyTCP6Size:
		h.client = decodeProxyAddr(body[0:16], body[32:34])
		h.server = decodeProxyAddr(body[16:32], body[34:36])
		return h, nil
	case family == proxyUnspecified || family == proxyUnix:
		return h, nil
	}
	return h, fmt.Errorf("%w: address family %#x with %d bytes", errProxyHeader, family, size)
}

func decodeProxyAddr(addr, port []byte) netip.AddrPort {
	a, _ := netip.AddrFromSlice(addr) // can't fail: addr is 4 or 16 bytes long
	return netip.AddrPortFrom(a, binary.BigEndian.Uint16(port))
}
