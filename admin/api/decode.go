package api

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"mailraft/internal/directory"
	"mailraft/internal/mail"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Decode parses an administrator's JSON into the struct that v points to. It
// rejects unknown or repeated names, names in the wrong case and trailing text,
// since ignoring a mistake could result in a change that nobody intended. It
// returns [ErrTooManyEntries] before decoding anything.
//
// An error gives the line and the setting. It never includes a value, because
// that could be a password, and errors end up in logs and alerts.
func Decode(data []byte, v any) error {
	data = ToUTF8(data)
	_, isSalvage := v.(*SalvageRequest) // nobody can split an old data directory
	if !isSalvage && hasTooManyEntries(data) {
		return ErrTooManyEntries
	}

	err := json.Unmarshal(data, v, json.RejectUnknownMembers(true))
	if e, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		return errorAt(data, e.ByteOffset, e.JSONPointer, describeSyntaxError(data, e))
	}
	if e, ok := errors.AsType[*json.SemanticError](err); ok {
		if errors.Is(e, json.ErrUnknownName) {
			return errorAt(data, e.ByteOffset, e.JSONPointer, "unknown setting; check its spelling and case")
		}
		return errorAt(data, e.ByteOffset, e.JSONPointer, "want "+describeType(e.GoType))
	}

	if c, ok := v.(checker); ok && err == nil {
		return c.check(data)
	}
	return err
}

// ToUTF8 removes a byte order mark, and converts the text if that indicates UTF-16.
func ToUTF8(data []byte) []byte {
	data, _, _ = transform.Bytes(unicode.BOMOverride(transform.Nop), data) // replaces invalid UTF-16 rather than failing
	return data
}

// checker is implemented by types with further rules for their JSON. Decode
// calls check with the text that it has decoded into the receiver.
type checker interface {
	check(data []byte) error
}

// describeSyntaxError replaces e's own text, which quotes the input.
func describeSyntaxError(data []byte, e *jsontext.SyntacticError) string {
	r, size := utf8.DecodeRune(data[e.ByteOffset:])
	switch {
	case errors.Is(e, jsontext.ErrDuplicateName):
		return "set twice; keep only one"
	case errors.Is(e, io.ErrUnexpectedEOF):
		return "the JSON is incomplete; check for a missing bracket or brace"
	case r == utf8.RuneError && size == 1:
		return "the text is not valid UTF-8"
	case jsontext.Value(data[:e.ByteOffset]).IsValid():
		return "unexpected text after the closing brace"
	case r == '/' || r == '#':
		return "invalid JSON; comments are not allowed"
	}
	return "invalid JSON; check the commas, quotes and brackets"
}

// describeType says what the JSON for a value of type t looks like.
func describeType(t reflect.Type) string {
	switch t {
	case nil:
		return "another value"
	case reflect.TypeFor[directory.TLSPolicy]():
		return `"off", "may", "required" or "verified" (dane is not supported)`
	case reflect.TypeFor[directory.DomainKind]():
		return `"accepted", "relay" or "outgoing"`
	case reflect.TypeFor[mail.Duration]():
		return `a duration, such as "90s" or "1d12h"`
	case reflect.TypeFor[mail.Time]():
		return `a time, such as "2026-03-01T12:00:00Z"`
	case reflect.TypeFor[Moment]():
		return `a time, such as "2026-03-01T12:00:00Z", or an age, such as "2h"`
	case reflect.TypeFor[mail.ID](), reflect.TypeFor[mail.ContentID](), reflect.TypeFor[mail.MemberID]():
		return "a valid ID in quotes"
	}

	switch t.Kind() {
	case reflect.Bool:
		return "true or false"
	case reflect.String:
		return "a string in quotes"
	case reflect.Slice, reflect.Array:
		return "a list in square brackets"
	case reflect.Struct, reflect.Map:
		return "an object in braces"
	case reflect.Float32, reflect.Float64:
		return "a number"
	}
	return "a whole number within the setting's range"
}

// errorAt returns an error about the setting at the given byte offset of data.
func errorAt(data []byte, offset int64, setting jsontext.Pointer, text string) error {
	if setting != "" {
		text = formatSetting(setting) + ": " + text
	}
	return fmt.Errorf("line %d: %s", lineAt(data, offset), text)
}

func lineAt(data []byte, offset int64) int { return 1 + bytes.Count(data[:offset], []byte("\n")) }

// plainName matches what could be a setting's name. Anything else may be a
// misplaced value, such as a URL with a password.
var plainName = regexp.MustCompile(`^[\pL\d_. -]{1,64}$`)

// formatSetting returns a path such as next_hops[0].tls.
func formatSetting(setting jsontext.Pointer) string {
	var path strings.Builder
	for token := range setting.Tokens() {
		switch _, err := strconv.ParseUint(token, 10, 32); {
		case err == nil:
			path.WriteString("[" + token + "]")
		case plainName.MatchString(token):
			path.WriteString("." + token)
		default:
			path.WriteString(".(name not shown)")
		}
	}
	return strings.TrimPrefix(path.String(), ".")
}

// offsetOf returns a byte offset on the line where setting starts in data.
func offsetOf(data []byte, setting jsontext.Pointer) int64 {
	d := jsontext.NewDecoder(bytes.NewReader(data))
	for d.StackPointer() != setting {
		if _, err := d.ReadToken(); err != nil {
			break
		}
	}
	return d.InputOffset()
}
