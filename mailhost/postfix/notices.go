package postfix

import (
	"context"
	"fmt"
	"strconv"

	"mailraft/internal/program"
	"mailraft/internal/system"
)

// The members write bounces, and only Postfix knows the way to their recipients. Its restrictions on port 25 may refuse such
// mail. So this file adds a listener that treats it as Postfix treats its own bounces.

// NoticePort is the port of that listener on 127.0.0.1. It relays to any address, so the firewall must keep all users but
// the member away from it. It is below 1024, so that no user can take it while Postfix restarts.
const NoticePort = 925

// These are the listener's address, its name for postconf, and its value for the parameter notice-next-hop.
var (
	noticeAddress = "127.0.0.1:" + strconv.Itoa(NoticePort)
	NoticeService = noticeAddress + "/inet"
	NoticeHop     = "smtp://" + noticeAddress
)

// noticeListener is its line for master.cf, after the address. It takes only mail without a sender, and skips all else that
// could refuse or hold a message. Milters, such as one for DKIM, see the mail only if they see the bounces of Postfix.
const noticeListener = " inet n - n - - smtpd -o syslog_name=postfix/mailraft-notices -o mynetworks=127.0.0.1 " +
	"-o smtpd_relay_restrictions=permit_mynetworks,reject -o smtpd_null_access_lookup_key=<> " +
	"-o smtpd_sender_restrictions=check_sender_access,inline:{<>=OK},reject " +
	"-o smtpd_client_restrictions= -o smtpd_helo_restrictions= -o smtpd_recipient_restrictions= -o smtpd_data_restrictions= " +
	"-o smtpd_end_of_data_restrictions= -o smtpd_client_event_limit_exceptions=127.0.0.1 -o smtpd_peername_lookup=no " +
	"-o smtpd_tls_security_level=none -o smtpd_sasl_auth_enable=no -o smtpd_upstream_proxy_protocol= " +
	"-o content_filter= -o smtpd_proxy_filter= -o receive_override_options=no_header_body_checks,no_unknown_recipient_checks " +
	"-o smtpd_milter_maps= -o smtpd_milters=${internal_mail_filter_classes?$non_smtpd_milters} -o milter_macro_daemon_name=ORIGINATING"

// CheckNoticePort returns an error if Postfix would not start with the listener.
func CheckNoticePort(ctx context.Context) error {
	if hasService(ctx, NoticeService) {
		return nil
	}
	if protocols, _ := program.Run(ctx, "", "postconf", "-xh", "inet_protocols"); protocols == "ipv6\n" {
		return fmt.Errorf("the bounce listener needs %s, but Postfix is IPv6-only; run: postconf -e inet_protocols=all", noticeAddress)
	}

	if err := system.CheckPortFree(noticeAddress); err != nil {
		return fmt.Errorf("the bounce listener needs port %d: %w; move the service using it to another port", NoticePort, err)
	}
	return nil
}

// CloseNoticePort removes the listener that Connect has added. The caller must reload Postfix.
func CloseNoticePort(ctx context.Context) error { return configure(ctx, "-MX", NoticeService) }

func hasService(ctx context.Context, name string) bool {
	entry, _ := program.Run(ctx, "", "postconf", "-M", name) // its callers have shown that postconf works
	return entry != ""
}
