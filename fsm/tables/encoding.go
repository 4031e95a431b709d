package tables

import (
	"github.com/fxamacker/cbor/v2"
)

// Enc encodes rows and log entries as CBOR. The encoding is deterministic, because members compare their
// states by a hash, so equal rows must have equal bytes.
var Enc = func() cbor.UserBufferEncMode {
	m, err := cbor.EncOptions{Sort: cbor.SortCoreDeterministic}.UserBufferEncMode()
	if err != nil {
		panic(err)
	}
	return m
}()

// Dec decodes rows and log entries.
var Dec = func() cbor.DecMode {
	// A peer's reply, a Subject or a HELO may hold any bytes: text that is not
	// UTF-8 must not make an entry or a row unreadable.
	m, err := cbor.DecOptions{MaxArrayElements: 1 << 20, MaxNestedLevels: 16, UTF8: cbor.UTF8DecodeInvalid}.DecMode()
	if err != nil {
		panic(err)
	}
	return m
}()
