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

// proxyHeader is the header of HAProxy's PROXY protocol, version 1 or 2. With it a load
// balancer tells the server the address of the client. The right to relay and the limits
// depend on that address, so the parser is strict.
type proxyHeader struct {
	// local means that the load balancer itself is the client, for example for a health
	// check.
	local bool
	// client and server are the ends of the client's connection to the load balancer. They
	// are invalid if the load balancer does not know them.
	client, server netip.AddrPort
}

// errProxyHeader means that a header is missing, invalid or incomplete. The rest of the
// connection must not be used.
var errProxyHeader = errors.New("malformed PROXY header")

const (
	proxySignature = "\r\n\r\n\x00\r\nQUIT\n" // of version 2
	proxyLineMax   = 107                      // version 1, with its CRLF
	proxyBodyMax   = 4096                     // version 2: addresses and further fields

	// Version 2: the byte with version and command.
	proxyLocal, proxyProxied = 0x20, 0x21
	// Version 2: the byte with address family and protocol.
	proxyUnspecified, proxyTCP4, proxyTCP6, proxyUnix = 0x00, 0x11, 0x21, 0x31
	proxyTCP4Size, proxyTCP6Size                      = 12, 36
)

// readProxyHeader reads a header, and no byte after it. It returns errProxyHeader if the
// header is malformed, and io.EOF if the connection has ended before its first byte.
func readProxyHeader(r io.Reader) (proxyHeader, error) {
	var start [len(proxySignature)]byte // both versions are longer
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

// readProxyBytes fills b. It returns errProxyHeader if the connection ends before.
func readProxyBytes(r io.Reader, b []byte) error {
	_, err := io.ReadFull(r, b)
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return fmt.Errorf("%w: connection closed", errProxyHeader)
	}
	return err
}

// readProxyLine reads the rest of a version 1 header. It reads single bytes, because the
// bytes after the header belong to the client.
func readProxyLine(r io.Reader, line []byte) (proxyHeader, error) {
	for !bytes.HasSuffix(line, []byte("\r\n")) {
		if len(line) == proxyLineMax {
			return proxyHeader{}, fmt.Errorf("%w: longer than %d bytes", errProxyHeader, proxyLineMax)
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

// parseProxyLine parses a line such as "PROXY TCP4 192.0.2.1 192.0.2.2 50000 25".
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

// readProxyBinary reads a version 2 header after its signature. It ignores all fields
// except the addresses, which come in this order: client, server, client port, server port.
func readProxyBinary(r io.Reader) (h proxyHeader, err error) {
	var head [4]byte
	if err := readProxyBytes(r, head[:]); err != nil {
		return h, err
	}
	size := int(binary.BigEndian.Uint16(head[2:]))
	if size > proxyBodyMax {
		return h, fmt.Errorf("%w: longer than %d bytes", errProxyHeader, proxyBodyMax)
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
	a, _ := netip.AddrFromSlice(addr) // valid, because addr has 4 or 16 bytes
	return netip.AddrPortFrom(a, binary.BigEndian.Uint16(port))
}
