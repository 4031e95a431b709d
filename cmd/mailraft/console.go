package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"

	"mailraft/admin/api"
	"mailraft/admin/console"
	"mailraft/member/boundary"

	"github.com/urfave/cli/v2"
)

// consoleCommand returns "console", which serves the web console on the
// loopback interface. The console is an API client with the invoking user's
// permissions, so members don't need web authentication of their own. With
// --proxy-socket, it runs as a service and leaves authentication to a reverse
// proxy.
func consoleCommand() *cli.Command {
	return newCommand("console",
		"monitor and manage the cluster in a browser\n"+
			"Prints a URL to open in your browser and runs until you press Ctrl-C. Each URL works once, after which a new one is printed.\n"+
			"The console runs with your permissions and accepts only local connections. With --addr, it switches members if one fails.\n"+
			"To use it from your workstation, run it there with --addr, or open an SSH tunnel to a member:\n"+
			"  ssh -t -L 8026:127.0.0.1:8026 mx1 sudo mailraft console --port 8026",
		connectedAction(noArguments, runConsole),
		append([]cli.Flag{
			intFlag("port", "loopback `PORT` to listen on; default: any free port"),
			stringFlag("proxy-socket", "listen on a Unix socket at `PATH` instead, behind an HTTPS reverse proxy that authenticates users "+
				"and sets the Remote-User header; all users get the client certificate's role"),
		}, connectionFlags()...)...)
}

// runConsole starts the console with the session's API client. It also passes
// the member list and a way to connect to each member, so that a remote console
// can switch to another member if this one fails.
func runConsole(s *session) error {
	if s.IsSet("proxy-socket") && s.client.IsLocal() {
		return usageError("--proxy-socket requires --addr and a client certificate; the member's socket would give every user full access")
	}
	open, err := remoteClientFactory(s)
	if err != nil {
		return err
	}
	members, err := fetchConsoleMembers(s)
	if err != nil {
		return err
	}
	l, err := listenForConsole(s)
	if err != nil {
		return err
	}
	return serveConsole(s.ctx, l, s.screen, console.Config{Clients: []*api.Client{s.client}, Open: open, Members: members})
}

func listenForConsole(s *session) (net.Listener, error) {
	if path := s.String("proxy-socket"); path != "" {
		return console.ListenForProxy(path)
	}
	l, err := console.Listen(s.Int("port"))
	if err != nil {
		return nil, fmt.Errorf("%w; choose another port with --port", err)
	}
	return l, nil
}

// fetchConsoleMembers returns the cluster's members. It fails if no member
// responds or the user isn't allowed to use the console. Other API errors are
// ignored, because the console should still start and display the problem.
func fetchConsoleMembers(s *session) ([]api.MemberInfo, error) {
	members, err := get[api.List[api.MemberInfo]](s, "/v1/members", nil)
	if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Status != http.StatusForbidden {
		return nil, nil
	}
	return members.Items, err
}

// remoteClientFactory returns a function that creates a client for a given
// member address, which lets the console fail over to another member. It
// returns nil if we're connected through the Unix socket, since other members
// can only be reached with a client certificate.
func remoteClientFactory(s *session) (func(string) *api.Client, error) {
	if s.client.IsLocal() {
		return nil, nil
	}
	dir, err := identityDir(s.Context)
	if err != nil {
		return nil, err
	}
	dial, err := boundary.DialAPI(dir)
	return func(address string) *api.Client { return api.NewRemoteClient([]string{address}, dial) }, err
}

// serveConsole runs the console on behalf of the current user until ctx is
// canceled, printing each login URL to w.
func serveConsole(ctx context.Context, l net.Listener, w screen, c console.Config) error {
	c.By = currentUser()
	c.Announce = func(address string) { w.println("Console: " + address) }
	return console.New(c, l).Serve(ctx, l)
}
