package boundary

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"mailraft/admin/api"
	"mailraft/cluster"
	"mailraft/cluster/enroll"
	"mailraft/cluster/pki"
	"mailraft/fsm/command"
	"mailraft/fsm/tables"
	"mailraft/internal/limit"
	"mailraft/internal/mail"
	"mailraft/internal/mail/ops"
	"mailraft/member/datadir"

	"github.com/hashicorp/go-hclog"
)

// This file is the server side of joining a cluster. A new member or API client
// doesn't have a certificate yet, so it sends a certificate signing request
// (CSR) along with a join token that an administrator created.
//
// The member that receives the request signs it with the cluster's CA, then
// proposes a Raft command that adds the newcomer and records the certificate's
// serial number and public key. The token is only spent when the state machine
// applies that command, so neither the certificate nor any secret may be
// returned until then.

// A Gatekeeper deals with hosts that have the join secret instead of a token.
// Package formation implements it.
type Gatekeeper interface {
	JoinSecret() (pki.JoinSecret, error)
	// Respond handles a request in which Expected is set.
	Respond(context.Context, enroll.Request) (enroll.Response, error)
}

// ServeJoins handles join requests from new members and API clients until l is closed.
func (auth *Authority) ServeJoins(ctx context.Context, l net.Listener, gatekeeper Gatekeeper) {
	log := newRejectionLog(auth.Logger)
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		auth.Spawn(func() {
			defer conn.Close()
			from := conn.RemoteAddr().String()
			err := enroll.Serve(conn, gatekeeper.JoinSecret, func(r enroll.Request) enroll.Response {
				r.Member.JoinedFrom = from
				return auth.handleJoin(ctx, r, gatekeeper, log)
			})
			if errors.Is(err, enroll.ErrWrongSecret) {
				log.addRepeated("" /* name */, from, err)
			}
		})
	}
}

// handleJoin passes r to the gatekeeper if its sender has the join secret.
// Otherwise it admits an API client if r.Client is set, or else a member.
func (auth *Authority) handleJoin(ctx context.Context, r enroll.Request, gatekeeper Gatekeeper, log *rejectionLog) enroll.Response {
	admit, name, logRejection := auth.admitWithToken, r.Member.Name, log.add
	switch {
	case r.Expected != nil:
		admit, logRejection = gatekeeper.Respond, log.addRepeated
	case r.Client != "":
		admit, name = auth.admitClient, r.Client
	}

	ctx, cancel := context.WithTimeout(ctx, enroll.Timeout)
	defer cancel()
	resp, err := admit(ctx, r)
	if err != nil {
		logRejection(name, r.Member.JoinedFrom, err)
		return enroll.Response{
			Error:       err.Error(),
			IsTemporary: errors.Is(err, cluster.ErrNoQuorum),
			IsUnanimous: errors.As(err, new(UnanimousError)),
		}
	}
	return resp
}

// A UnanimousError is the reason for a rejection that follows from the replicated
// state. Only return one after catching up, or it may be outdated.
type UnanimousError string

// Error returns the reason.
func (e UnanimousError) Error() string { return string(e) }

// rejectionLog logs rejected join requests. Anyone can cause one, so it's rate limited.
type rejectionLog struct {
	logger         hclog.Logger
	total, perHost *limit.Limiter
}

func newRejectionLog(logger hclog.Logger) *rejectionLog {
	return &rejectionLog{
		logger:  logger,
		total:   limit.New(limit.Rate{Count: 60, Per: time.Minute}),
		perHost: limit.New(limit.Rate{Count: 1, Per: 10 * time.Minute}),
	}
}

// add logs a rejection. from is the request's remote address.
func (l *rejectionLog) add(name, from string, reason error) {
	if l.total.Allow(netip.Prefix{}, time.Now()) {
		l.logger.Warn("join request rejected", "name", tables.Sanitize(name), "from", from, "error", tables.Sanitize(reason.Error()))
	}
}

// addRepeated is like add, for a host that retries every second.
func (l *rejectionLog) addRepeated(name, from string, reason error) {
	addr, _ := netip.ParseAddrPort(from)
	if l.perHost.Allow(netip.PrefixFrom(addr.Addr(), addr.Addr().BitLen()), time.Now()) {
		l.add(name, from, reason)
	}
}

// admitWithToken admits a member. Its token determines its shard and whether it's a witness.
func (auth *Authority) admitWithToken(ctx context.Context, req enroll.Request) (enroll.Response, error) {
	token, err := pki.ParseToken(req.Token)
	if err != nil {
		return enroll.Response{}, err
	}
	return auth.admitMember(req, func(m tables.Member) error {
		return auth.proposeJoin(ctx, command.KindMemberAdd, command.MemberAdd{Member: m, Token: token.Hash()})
	})
}

// AdmitExpected admits a member that has proved that it has the join secret. check
// can still veto that. It may be slow, so it's only called if the state machine
// has no objection.
func (auth *Authority) AdmitExpected(
	ctx context.Context, req enroll.Request, expected command.ExpectedMember, check func() error,
) (enroll.Response, error) {
	return auth.admitMember(req, func(m tables.Member) error {
		add := command.MemberAdd{Member: m, Expected: &expected}
		if err := auth.tryJoin(ctx, command.KindMemberAdd, add); err != nil {
			return err
		}
		if err := check(); err != nil {
			return err
		}
		return auth.propose(ctx, command.KindMemberAdd, add)
	})
}

// admitMember issues a new member's certificate, and calls add to commit its row.
// req.Member comes from the untrusted host. The state machine only copies the
// fields that identify and locate it, along with those set here.
func (auth *Authority) admitMember(req enroll.Request, add func(tables.Member) error) (enroll.Response, error) {
	b, index := auth.boundaryWithIndex()
	if req.Member.ID == 0 || req.Member.Name == "" || req.Member.Addr == "" {
		return enroll.Response{}, errors.New("join request is missing the member's ID, name or address")
	}
	// Reject a member that couldn't read the cluster's log entries. req.Format
	// is the newest entry format it supports, where zero means 1.
	if b.Format > max(req.Format, 1) {
		return enroll.Response{}, datadir.ErrTooOld
	}

	who := pki.Identity{Role: pki.RoleMember, Member: req.Member.ID, Name: req.Member.Name}
	cert, issued, err := auth.issue(&b, req.CSR, who, auth.certTime())
	if err != nil {
		return enroll.Response{}, err
	}
	req.Member.Serial, req.Member.Key = issued.Serial, issued.Key

	// Members sign certificates too, so the new one needs the secret that
	// decrypts the CA's key. During a CA rotation, it also needs the new CA's
	// secret, which it will read from NewSecret in its own row of the
	// replicated state.
	response := newJoinResponse(&b, index, cert)
	if _, response.Secret, err = auth.openCA(&b); err != nil {
		return enroll.Response{}, err
	}
	if req.Member.NewSecret, err = auth.shareNewSecret(&b, issued.Key); err != nil {
		return enroll.Response{}, err
	}

	if err := add(req.Member); err != nil {
		return enroll.Response{}, err
	}

	// Read back whether the member became a witness.
	added := auth.State.Settings().Member(req.Member.ID)
	response.Witness = added != nil && added.Witness
	auth.Logger.Info("member joined", "member", req.Member.Name, "address", req.Member.Addr)
	return response, nil
}

// shareNewSecret returns the new CA's secret, encrypted to a joining member's
// public key. It returns nil unless a CA rotation is in progress.
func (auth *Authority) shareNewSecret(b *tables.Boundary, publicKey string) ([]byte, error) {
	if b.Rotation == nil {
		return nil, nil
	}
	secret, err := auth.openNewSecret()
	if err != nil {
		return nil, err
	}
	return pki.SealSecret(secret, publicKey)
}

// newJoinResponse returns the response fields common to members and clients. b
// is the cluster-wide state as of the given log index. During a CA rotation,
// the response includes both the old and new CAs.
func newJoinResponse(b *tables.Boundary, index uint64, cert []byte) enroll.Response {
	r := enroll.Response{Boundary: b.Boundary, Cert: cert, CA: b.CA, Index: index, Format: b.Format}
	if b.Rotation != nil {
		r.OtherCA = b.Rotation.CA
	}
	return r
}

// admitClient enrolls an API client and issues its certificate. The signing
// CA's pin is recorded so that the client can be removed when that CA is
// replaced.
func (auth *Authority) admitClient(ctx context.Context, req enroll.Request) (enroll.Response, error) {
	token, err := pki.ParseToken(req.Token)
	if err != nil {
		return enroll.Response{}, err
	}

	b, index := auth.boundaryWithIndex()
	cert, issued, err := auth.issue(&b, req.CSR, pki.Identity{Role: pki.RoleClient, Name: req.Client}, auth.certTime())
	if err != nil {
		return enroll.Response{}, err
	}

	err = auth.proposeJoin(ctx, command.KindPeer, command.PeerChange{
		Op:        ops.Join,
		Name:      req.Client,
		Serial:    issued.Serial,
		Key:       issued.Key,
		Token:     token.Hash(),
		SigningCA: pki.Pin(b.CA),
	})
	if err != nil {
		return enroll.Response{}, err
	}

	auth.Logger.Info("client joined", "name", req.Client)
	return newJoinResponse(&b, index, cert), nil
}

// proposeJoin is like propose, but does a dry run first. A rejected command
// still takes up a log entry, so a host without a valid token could otherwise
// write to every member's disk.
func (auth *Authority) proposeJoin(ctx context.Context, kind command.Kind, c any) error {
	if err := auth.tryJoin(ctx, kind, c); err != nil {
		return err
	}
	return auth.propose(ctx, kind, c)
}

// tryJoin returns an error if the state machine would reject the command.
func (auth *Authority) tryJoin(ctx context.Context, kind command.Kind, c any) error {
	entry, err := command.Encode(kind, c)
	if err != nil {
		return err
	}
	// The token may have just been created on another member.
	if err := auth.CatchUp(ctx); err != nil {
		return fmt.Errorf("cannot check the token: %w: %w", cluster.ErrNoQuorum, err)
	}

	switch results := auth.State.Try([][]byte{entry}); {
	case len(results) == 0:
		return errors.New("the cluster state changed while the token was being checked; try again")
	case results[0].Rejected != nil:
		return UnanimousError(results[0].Rejected.Text)
	}
	return nil
}

// propose proposes a command and waits for this member to apply it. If the
// state machine rejects the command, propose returns the rejection as an error.
func (auth *Authority) propose(ctx context.Context, kind command.Kind, c any) error {
	result, err := auth.Proposer.Propose(ctx, kind, c)
	if err != nil {
		return err
	}
	if result.Rejected != nil {
		return UnanimousError(result.Rejected.Text)
	}
	// The peer will reconnect with its new certificate immediately, possibly to
	// this member.
	return auth.Proposer.WaitApplied(ctx, result.Index)
}

// NewToken generates a join token and the command that records its hash, which
// the caller must propose. The token itself is never stored. The caller must
// have validated req and filled in its role and lifetime. req.Shard counts from
// 1, and zero also means the first shard. If req.Replace is set, the host that
// joins with the token replaces the member with that name.
func (auth *Authority) NewToken(ctx context.Context, req api.TokenRequest) (text string, cmd command.TokenAdd, err error) {
	b, now, err := auth.waitForCA(ctx)
	if err != nil {
		return "", cmd, err
	}
	token, err := pki.NewToken(pki.Pin(b.CA), rand.Reader)
	if err != nil {
		return "", cmd, err
	}

	v := auth.State.View()
	// replaced is the zero value if req.Replace is empty.
	replaced, isMember := v.MemberNamed(req.Replace)
	for f := range v.FormerMembers() {
		if !isMember && f.Cause == tables.CauseLost && f.Successor == 0 && tables.SameName(f.Name, req.Replace) {
			replaced.Witness = f.Witness // it was left out of a recovery
		}
	}
	v.Close()
	// A witness's replacement is also a witness. The state machine works that
	// out for itself, but the flag is also part of the token's text, so that
	// the joining host can tell before it connects.
	token.Witness = req.Witness || replaced.Witness

	return token.String(), command.TokenAdd{
		Hash:    token.Hash(),
		Role:    req.Role,
		Until:   now.Add(req.TTL.Std()),
		Uses:    req.MaxUses,
		Replace: req.Replace,
		By:      req.By,
		Reason:  req.Reason,
		Shard:   tables.ShardFromNumber(max(req.Shard, 1)),
		Witness: req.Witness,
	}, nil
}

// waitForCA waits up to commit-timeout for the cluster to have a CA, which it
// may not if the first member has only just started. It returns the
// cluster-wide state and the state machine's time.
func (auth *Authority) waitForCA(ctx context.Context) (tables.Boundary, mail.Time, error) {
	ctx, cancel := auth.Proposer.WithCommitTimeout(ctx)
	defer cancel()
	for {
		changed := auth.State.Changed()
		v := auth.State.View()
		b, _ := v.Boundary()
		now := v.Applied().Time
		v.Close()
		if b.CA != nil {
			return b, now, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return b, now, fmt.Errorf("the cluster has no CA yet: %w", cluster.ErrNoQuorum)
		}
	}
}
