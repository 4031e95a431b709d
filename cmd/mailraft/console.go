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

// consoleCommand serves the web console on the loopback interface of the administrator's computer. The pages are clients
// of the API, with the rights of the user who runs the command, so that members need no web login of their own. As a
// service, it leaves the login to the site's reverse proxy.
func consoleCommand() *cli.Command {
	return newCommand("console",
		"monitor and manage the cluster in a browser\n"+
			"Prints a URL to open in your browser and runs until you press Ctrl-C. Each URL works once, after which a new one is printed.\n"+
			"The console runs with your permissions and accepts only local connections. If a member fails, it switches to another one.\n"+
			"To use it from your workstation, run it there with --addr, or open an SSH tunnel to a member:\n"+
			"  ssh -t -L 8026:127.0.0.1:8026 mx1 sudo mailraft console --port 8026",
		askMember(noArguments, runConsole),
		append([]cli.Flag{
			intFlag("port", "loopback `PORT` to listen on; default: any free port"),
			stringFlag("proxy-socket", "listen on a Unix socket at `PATH` instead, behind an HTTPS reverse proxy that authenticates users "+
				"and sets the Remote-User header; all users get the client certificate's role"),
		}, connectionFlags()...)...)
}

func runConsole(s *session) error {
	if s.IsSet("proxy-socket") && s.client.IsLocal() {
		return usageError("--proxy-socket requires --addr and a client certificate; the member's socket would give every user full access")
	}
	open, err := memberOpener(s)
	if err != nil {
		return err
	}
	members, err := findMembers(s)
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

// findMembers returns the members of the boundary. It returns an error if no member answers, or if the user may not
// see the pages. It ignores other errors, because the console should start and show these problems.
func findMembers(s *session) ([]api.MemberInfo, error) {
	members, err := get[api.List[api.MemberInfo]](s, "/v1/members", nil)
	if problem, ok := errors.AsType[*api.Problem](err); ok && problem.Status != http.StatusForbidden {
		return nil, nil
	}
	return members.Items, err
}

// memberOpener returns a function that connects to a member by its address, so that the console can continue when its
// member dies. The function is nil if the console uses the Unix socket of a member.
func memberOpener(s *session) (func(string) *api.Client, error) {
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

// serveConsole runs a console for the present user until ctx ends, and prints its addresses.
func serveConsole(ctx context.Context, l net.Listener, w screen, c console.Config) error {
	c.By = currentUser()
	c.Announce = func(address string) { w.println("Console: " + address) }
	return console.New(c, l).Serve(ctx, l)
}
