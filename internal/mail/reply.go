package mail

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// Reply is an SMTP or LMTP reply, either sent to a client or received from a server.
type Reply struct {
	Code     int    `cbor:"1,keyasint,omitempty" json:"code"`          // three-digit reply code (RFC 5321 §4.2)
	Enhanced string `cbor:"2,keyasint,omitempty" json:"enhanced_code"` // enhanced status code (RFC 3463), such as "4.3.2"; may be empty
	Text     string `cbor:"3,keyasint,omitempty" json:"text"`
}

// Replyf returns a Reply whose text is formatted as with fmt.Sprintf.
func Replyf(code int, enhanced, format string, a ...any) *Reply {
	return &Reply{Code: code, Enhanced: enhanced, Text: fmt.Sprintf(format, a...)}
}

// Error implements the error interface, which lets code far from the SMTP
// session choose the client's reply by returning a *Reply. Any other error must
// be turned into a 4xx reply, so that the client keeps the message and retries.
func (r *Reply) Error() string { return r.String() }

// String formats the reply as a single line, without the trailing CRLF.
func (r *Reply) String() string {
	if r.Enhanced == "" {
		return fmt.Sprintf("%d %s", r.Code, r.Text)
	}
	return fmt.Sprintf("%d %s %s", r.Code, r.Enhanced, r.Text)
}

// Temporary reports whether the code is 4xx.
func (r *Reply) Temporary() bool { return r.Code >= 400 && r.Code < 500 }

// Permanent reports whether the code is 5xx.
func (r *Reply) Permanent() bool { return r.Code >= 500 && r.Code < 600 }

// IsPermanent reports whether err is or wraps a 5xx Reply.
func IsPermanent(err error) bool {
	r, ok := errors.AsType[*Reply](err)
	return ok && r.Permanent()
}

// CutEnhanced splits the enhanced status code (RFC 3463 §2) from the start of a
// reply's text. If there isn't one, or its class doesn't match code,
// CutEnhanced returns "", text, false.
func CutEnhanced(code int, text string) (enhanced, rest string, found bool) {
	enhanced, rest, _ = strings.Cut(text, " ")
	if !enhancedCode.MatchString(enhanced) || int(enhanced[0]-'0') != code/100 {
		return "", text, false
	}
	return enhanced, rest, true
}

var enhancedCode = regexp.MustCompile(`^\d\.\d{1,3}\.\d{1,3}$`)
