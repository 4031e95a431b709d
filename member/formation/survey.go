package formation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/member/config"
)

// DialFunc opens a Join connection to the cluster port at addr, without
// authenticating it. It's implemented by port.DialAnonymous.
type DialFunc func(ctx context.Context, addr string) (net.Conn, error)

// A survey holds an answer from each expected member, including this host, in
// the order of their names.
type survey []answer

// answer is the result of asking the host at an expected member's address for its report.
type answer struct {
	name, addr string // from our own cluster.members
	report     enroll.Report
	err        error // why there's no report
}

const inquiryTimeout = 2 * time.Second // for a whole survey

// takeSurvey asks all of the expected members concurrently. If own, the ID of this
// host's cluster, isn't empty, it stops as soon as enough members of that cluster
// have answered to rule out a majority for any other.
func takeSurvey(ctx context.Context, dial DialFunc, c *config.Cluster, secret pki.JoinSecret, own string) survey {
	ctx, cancel := context.WithTimeout(ctx, inquiryTimeout)
	defer cancel()

	s := make(survey, len(c.Members))
	var allies atomic.Int64
	var calls sync.WaitGroup
	for i, name := range c.MemberNames() {
		a := &s[i]
		a.name, a.addr = name, c.Members[name]
		calls.Go(func() {
			a.report, a.err = inquire(ctx, dial, name, c, secret)
			isAlly := own != "" && a.report.Boundary == own && a.report.Process == 0
			if isAlly && !isMajority(len(s)-1-int(allies.Add(1)), len(s)) {
				cancel()
			}
		})
	}
	calls.Wait()
	return s
}

// inquire returns the report of the expected member with the given name.
func inquire(ctx context.Context, dial DialFunc, name string, c *config.Cluster, secret pki.JoinSecret) (enroll.Report, error) {
	response, err := ask(ctx, dial, c.Members[name], secret, enroll.Request{Expected: &enroll.Expected{IsInquiry: true}})
	if err == nil {
		err = checkReport(response.Report, name, c.Name)
	}
	if err != nil {
		return enroll.Report{}, fmt.Errorf("%s at %s: %w", name, c.Members[name], err)
	}
	return *response.Report, nil
}

func ask(ctx context.Context, dial DialFunc, addr string, secret pki.JoinSecret, r enroll.Request) (enroll.Response, error) {
	conn, err := dial(ctx, addr)
	if err != nil {
		return enroll.Response{}, fmt.Errorf("%w; check that it's running and that no firewall blocks this port", err)
	}
	response, err := enroll.Ask(ctx, conn, secret, r)
	if err != nil && ctx.Err() != nil {
		err = errors.New("timed out waiting for its answer")
	}
	return response, err
}

// checkReport returns an error unless r is from the host that we meant to ask.
func checkReport(r *enroll.Report, name, cluster string) error {
	switch {
	case r == nil:
		return errors.New("it sent no report")
	case !strings.EqualFold(r.Name, name):
		return fmt.Errorf("the host at that address is named %s; check cluster.members", r.Name)
	case r.Cluster != cluster:
		return fmt.Errorf("its cluster.name is %q rather than %q", r.Cluster, cluster)
	}
	return nil
}

// newReport returns the part of a host's report that comes from its configuration.
func newReport(c *config.Config) *enroll.Report {
	return &enroll.Report{
		Name:             c.Name,
		Cluster:          c.Cluster.Name,
		Members:          c.Cluster.Members,
		Witness:          c.Cluster.Witness,
		ForbidsFormation: c.Cluster.ForbidFormation,
	}
}

// majorityCluster returns the ID of the cluster that more than half of the
// expected members belong to, or "" if there's none.
func (s survey) majorityCluster() string {
	counts := map[string]int{}
	for _, a := range s {
		id := a.report.Boundary
		if counts[id]++; id != "" && isMajority(counts[id], len(s)) {
			return id
		}
	}
	return ""
}

// mayHaveMajority reports whether the given cluster would have a majority if all
// of the hosts that didn't answer belonged to it.
func (s survey) mayHaveMajority(id string) bool {
	n := 0
	for _, a := range s {
		if a.err != nil || a.report.Boundary == id {
			n++
		}
	}
	return isMajority(n, len(s))
}

func isMajority(n, total int) bool { return n > total/2 }

// errNoCluster means that none of the hosts that answered belongs to a cluster.
var errNoCluster = errors.New("no cluster found")

// admitters returns the addresses of the members that are able to admit a host.
// It returns an error if there are none, or it's unclear which cluster to join.
func (s survey) admitters() (addrs []string, err error) {
	var first *answer
	majority := s.majorityCluster()
	for i, a := range s {
		isOutvoted := majority != "" && a.report.Boundary != majority
		if a.report.Boundary == "" || isOutvoted {
			continue
		}

		if first == nil {
			first = &s[i]
		}
		if a.report.Boundary != first.report.Boundary {
			return nil, fmt.Errorf("%s belongs to cluster %s, but %s belongs to cluster %s; stop the host that has the wrong disk",
				first.name, first.report.Boundary, a.name, a.report.Boundary)
		}
		if a.report.HasQuorum {
			addrs = append(addrs, a.addr)
		}
	}

	switch {
	case first == nil:
		return nil, errNoCluster
	case len(addrs) == 0:
		return nil, fmt.Errorf("%s belongs to cluster %s, which has no quorum; start its other members. "+
			`If their disks are lost, see "mailraft boundary recover --help" or, if the cluster has never accepted mail, `+
			"stop all hosts and empty their data directories", first.name, first.report.Boundary)
	}
	return addrs, nil
}

// checkIsSelf returns an error unless the given process is what answers at the
// address listed for name. That keeps a second host with the same name, such as a
// clone, from founding a cluster or taking the first one's place.
func (s survey) checkIsSelf(name string, process uint64) error {
	for _, a := range s {
		switch {
		case a.name != name:
		case a.err != nil:
			return fmt.Errorf("this host cannot reach itself at its address in cluster.members: %w; see also: mailraft config check", a.err)
		case a.report.Process != process:
			return fmt.Errorf("another host named %s is running at %s; give this one its own name and address", name, a.addr)
		default:
			return nil
		}
	}
	return fmt.Errorf("cluster.members doesn't list %s; add it on every host", name)
}

// checkMayForm returns an error unless every expected member has reported that
// it's empty, and that it wants to form the cluster that c describes.
func (s survey) checkMayForm(c *config.Cluster) error {
	for _, a := range s {
		switch r := a.report; {
		case a.err != nil:
			return fmt.Errorf("found no cluster, and a new one needs every expected member: %w", a.err)
		case !r.IsEmpty:
			return fmt.Errorf("found no cluster, and cannot form one because %s's data directory isn't empty; see its status", a.name)
		case r.ForbidsFormation:
			return fmt.Errorf("found no cluster, and %s has cluster.forbid-formation set; check that the disks are mounted. "+
				`If they're all lost, see "mailraft snapshot restore --help", or remove the setting to start from scratch`, a.name)
		case !maps.Equal(r.Members, c.Members) || r.Witness != c.Witness:
			return fmt.Errorf("cannot form a cluster: %s has a different cluster.members or cluster.witness; use the same file", a.name)
		}
	}
	return nil
}

// founder returns the name of the only host that may create the cluster. A witness can't.
func founder(c *config.Cluster) string {
	names := c.MemberNames()
	if names[0] == c.Witness {
		return names[1]
	}
	return names[0]
}
