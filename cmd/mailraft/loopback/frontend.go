package loopback

import (
	"context"
	"fmt"
	"path/filepath"
)

// FrontEnd is the process of a front end, which passes SMTP connections to the members.
type FrontEnd struct {
	Locations

	process
}

// proxiedListener is the format of the listener that a member has for the front end. The ordinary listener cannot serve
// both, because the front end and the clients have the same address here.
const proxiedListener = `
[[smtp.listener]]
listen = %q
role = "mx"
proxy-from = ["127.0.0.1"]
`

// frontEndConfig is the format of a front end's configuration file.
const frontEndConfig = `log-json = true

[http]
listen = %q

[[listener]]
listen = %q
members = [
%s]
`

// startFrontEnd configures and starts the front end, and returns when it accepts mail.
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
		if m.Proxied != "" {
			members += fmt.Sprintf("  { smtp = %q, http = %q },\n", m.Proxied, m.HTTP)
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
