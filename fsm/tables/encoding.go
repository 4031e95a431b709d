package tables

import (
	"github.com/fxamacker/cbor/v2"
)

// Enc encodes rows and log entries as CBOR. The encoding must be deterministic
// because members compare hashes of their state.
var Enc = func() cbor.UserBufferEncMode {
	m, err := cbor.EncOptions{Sort: cbor.SortCoreDeterministic}.UserBufferEncMode()
	if err != nil {
		panic(err)
	}
	return m
}()

// Dec decodes rows and log entries.
var Dec = func() cbor.DecMode {
	// SMTP replies, subjects and HELO names can contain arbitrary bytes.
	// Invalid UTF-8 must not make an entry or row undecodable.
	m, err := cbor.DecOptions{MaxArrayElements: 1 << 20, MaxNestedLevels: 16, UTF8: cbor.UTF8DecodeInvalid}.DecMode()
	if err != nil {
		panic(err)
	}
	return m
}()
