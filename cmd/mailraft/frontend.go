package main

import (
	"time"

	"mailraft/frontend"

	"github.com/urfave/cli/v2"
)

// frontendCommand returns "frontend", which runs a proxy that forwards SMTP
// connections to the members.
func frontendCommand() *cli.Command {
	return newCommand("frontend",
		"run a frontend that proxies SMTP connections to the members\n"+
			"Runs until SIGINT or SIGTERM. SIGHUP reloads the configuration without interrupting sessions.\n"+
			example("mailraft frontend --config /etc/mailraft-frontend/frontend.toml"),
		sessionAction(noArguments, runFrontend),
		&cli.StringFlag{Name: "config", Usage: "configuration `FILE`", TakesFile: true, Required: true})
}

// frontendGracePeriod is how long open sessions get to finish at shutdown. It's
// short because we aren't accepting new connections during that time.
const frontendGracePeriod = 5 * time.Second

func runFrontend(s *session) error {
	var sessions frontend.Sessions
	defer sessions.Wait(frontendGracePeriod)
	load := func() (frontend.Config, error) { return frontend.Load(s.String("config")) }
	return runDaemon(s.ctx, load, load, func(cfg frontend.Config) (daemonHandle, error) {
		log := newLogger("frontend", cfg.LogLevel, cfg.LogJSON)
		f, err := frontend.Start(cfg, &sessions, log)
		if err != nil {
			return daemonHandle{}, err
		}
		ready := make(chan struct{}) // a frontend is ready even if no members are running
		close(ready)
		noClosedPorts := func() (string, int) { return "", 0 }
		return daemonHandle{stop: f.Stop, ready: ready, closedPorts: noClosedPorts, log: log}, nil
	})
}
