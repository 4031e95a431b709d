package mail

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// Reply is an SMTP or LMTP reply, to a client or from a server. It is also an error, so that code far
// from the SMTP session can choose the reply to the client by returning it. Any other error must result
// in a temporary reply, so that the client keeps the message.
type Reply struct {
	Code     int    `cbor:"1,keyasint,omitempty" json:"code"`          // RFC 5321 §4.2
	Enhanced string `cbor:"2,keyasint,omitempty" json:"enhanced_code"` // RFC 3463, "4.3.2"; may be empty
	Text     string `cbor:"3,keyasint,omitempty" json:"text"`
}

// Replyf returns a reply with a formatted text.
func Replyf(code int, enhanced, format string, a ...any) *Reply {
	return &Reply{Code: code, Enhanced: enhanced, Text: fmt.Sprintf(format, a...)}
}

// Error implements error.
func (r *Reply) Error() string { return r.String() }

// String returns the reply on one line, as sent.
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

// IsPermanent reports whether an error is a 5xx reply.
func IsPermanent(err error) bool {
	r, ok := errors.AsType[*Reply](err)
	return ok && r.Permanent()
}

// CutEnhanced separates the enhanced status code from the text of a reply (RFC 3463 §2). If the text
// does not begin with a status code of the same class as code, it returns "", text and false.
func CutEnhanced(code int, text string) (enhanced, rest string, found bool) {
	enhanced, rest, _ = strings.Cut(text, " ")
	if !enhancedCode.MatchString(enhanced) || int(enhanced[0]-'0') != code/100 {
		return "", text, false
	}
	return enhanced, rest, true
}

var enhancedCode = regexp.MustCompile(`^\d\.\d{1,3}\.\d{1,3}$`)
