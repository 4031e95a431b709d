package loopback

import (
	"context"
	"fmt"
	"path/filepath"
)

// FrontEnd is a frontend process, which proxies SMTP connections to the members.
type FrontEnd struct {
	Locations

	process
}

// proxiedListener is the config template for the extra listener on which a
// member accepts the frontend's connections. The regular listener couldn't tell
// them from direct connections, because both come from 127.0.0.1.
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

// startFrontEnd configures and starts the frontend, and waits until it's ready.
func (b *Boundary) startFrontEnd(ctx context.Context) error {
	f := &FrontEnd{}
	f.Dir = filepath.Join(b.Dir, "frontend")
	f.Config = filepath.Join(f.Dir, "frontend.toml")
	f.SMTP = b.smtpAddress(b.Options.Members)
	if err := fillAddresses("", &f.SMTP, &f.HTTP); err != nil {
		return err
	}

	members := ""
	for _, m := range b.Members {
		if m.ProxiedSMTP != "" {
			members += fmt.Sprintf("  { smtp = %q, http = %q },\n", m.ProxiedSMTP, m.HTTP)
		}
	}
	if err := f.writeConfig(fmt.Sprintf(frontEndConfig, f.HTTP, f.SMTP, members)); err != nil {
		return err
	}

	b.FrontEnd = f
	if err := f.start("frontend", filepath.Join(f.Dir, "frontend.log"), b.Exe, "frontend", "--config", f.Config); err != nil {
		return err
	}
	return b.waitFor(ctx, "the frontend is ready", func() error { return f.Ready(ctx) })
}
