package loopback

import (
	"context"
	"fmt"
	"path/filepath"
)

// Frontend is a frontend process, which proxies SMTP connections to the members.
type Frontend struct {
	Locations

	process
}

// proxiedListener is the config template for the extra listener on which a
// member accepts the frontend's connections. proxy-from makes it expect a PROXY
// protocol header, giving the real client's address, on connections from
// 127.0.0.1. We can't set that on the regular listener, because direct
// connections come from 127.0.0.1 too.
const proxiedListener = `
[[smtp.listener]]
listen = %q
role = "mx"
proxy-from = ["127.0.0.1"]
`

// frontEndConfig is the template for the frontend's configuration file.
const frontEndConfig = `log-json = true

[http]
listen = %q

[[listener]]
listen = %q
members = [
%s]
`

// startFrontend configures and starts the frontend, and waits until it's ready.
func (b *Boundary) startFrontend(ctx context.Context) error {
	f := &Frontend{}
	f.Dir = filepath.Join(b.Dir, "frontend")
	f.Config = filepath.Join(f.Dir, "frontend.toml")
	// Use the SMTP port that follows the members' ports. If none was requested,
	// it's left empty, and fillAddresses picks a free one, as it does for HTTP.
	f.SMTP = b.smtpAddress(b.Options.Members)
	if err := fillAddresses("" /* host */, &f.SMTP, &f.HTTP); err != nil {
		return err
	}

	members := ""
	for _, m := range b.Members {
		// ProxiedSMTP is empty for a witness, which doesn't accept mail.
		if m.ProxiedSMTP != "" {
			members += fmt.Sprintf("  { smtp = %q, http = %q },\n", m.ProxiedSMTP, m.HTTP)
		}
	}
	if err := f.writeConfig(fmt.Sprintf(frontEndConfig, f.HTTP, f.SMTP, members)); err != nil {
		return err
	}

	b.Frontend = f
	if err := f.start("frontend", filepath.Join(f.Dir, "frontend.log"), b.Exe, "frontend", "--config", f.Config); err != nil {
		return err
	}
	return b.waitFor(ctx, "the frontend is ready", func() error { return f.Ready(ctx) })
}
