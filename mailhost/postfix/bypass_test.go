package postfix

import (
	"fmt"
	"strings"
	"testing"
)

func TestContentFilterMustNotDeliverToDovecot(t *testing.T) {
	const services = `spam unix - n n - - pipe user=vmail argv=/usr/bin/spamc -e /usr/lib/dovecot/deliver -d ${recipient}
reinject unix - n n - - pipe user=vmail argv=/usr/bin/spamc -e /usr/sbin/sendmail -oi ${recipient}
`
	for _, tt := range []struct {
		mainCF, masterCF string
		isRejected       bool
	}{
		{mainCF: "content_filter = spam", isRejected: true},
		{mainCF: "content_filter = lmtp:unix:private/x", isRejected: true},
		{masterCF: "smtp inet n - n - - smtpd -o content_filter=spam:dummy", isRejected: true},
		{mainCF: "content_filter = reinject"},
		{mainCF: "content_filter = lmtp:[127.0.0.1]:10024", masterCF: "10025 inet n - n - - smtpd -o content_filter="},
	} {
		useConfig(t, "virtual_transport = lmtp:unix:private/x\n"+tt.mainCF+"\n")
		addServices(t, services+tt.masterCF+"\n")
		_, err := DetectRoutes(t.Context(), testUsers, testListeners)
		if (err != nil) != tt.isRejected || tt.isRejected && !strings.Contains(fmt.Sprint(err), "content_filter") {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}
