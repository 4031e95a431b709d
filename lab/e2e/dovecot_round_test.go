//go:build e2e

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
)

// These tests inject faults in the middle of a round, which
// TestPairUnderRandomFaults rarely manages to do.

// A crash interrupts the sync after a moved message's source folder, but before
// its destination folder.
func TestDovecotKeepsAMovedMessageIfItsServerIsLostDuringTheRound(t *testing.T) {
	t.Parallel()
	p := startRandomPair(t, "maildir", rand.New(rand.NewPCG(1, 1)))
	p.service.kill()
	a := syncPeer{p.servers[0]}
	a.runIMAP(p.users[0], "CREATE Filed", "SELECT INBOX", "MOVE 1:* Filed")
	p.killRoundAfterSync("-f -m INBOX")
	if slices.ContainsFunc(p.list(1), func(m listed) bool { return m.user == p.users[0] && (m.folder == "INBOX" || m.folder == "Filed") }) {
		t.Fatalf("the round was not interrupted between the folders: %v", p.list(1))
	}
	p.failOver(func(server int) { p.loseVolume(server); p.isDamaged[server] = true })
	p.settle()
	p.audit()
}

// The user moves a message after the round has read the counters and doveadm
// has already passed the destination folder.
func TestDovecotKeepsAMessageThatIsMovedDuringTheLastRoundOfItsServer(t *testing.T) {
	t.Parallel()
	p := startRandomPair(t, "maildir", rand.New(rand.NewPCG(1, 1)))
	user, number := p.users[0], len(p.messages)
	p.messages[number] = &randomMessage{user: user}
	a := syncPeer{p.servers[0]}
	a.runIMAP(user, "CREATE Filed", fmt.Sprintf("APPEND Filed {%d+}\r\n%s", len(formatRandomMessage(number)), formatRandomMessage(number)))
	p.settle()
	p.service.kill()

	a.runIMAP(user, "SELECT Filed", `STORE 1 +FLAGS (\Flagged)`)
	move := fmt.Sprintf("/usr/bin/doveadm -c %s move -u %s INBOX mailbox Filed all; ", a.config(), user)
	p.runRoundWith(move + formatSyncAndKill("-f -m Filed"))
	if slices.ContainsFunc(p.list(1), func(m listed) bool { return m.number == number }) {
		t.Fatalf("the round did not remove the message from the passive server: %v", p.list(1))
	}

	p.failOver(func(server int) { p.loseVolume(server); p.isDamaged[server] = true })
	p.settle()
	p.audit()
}

// A crash interrupts a round after it has replicated a message, but before it
// has recorded that. The crash also destroys the original.
func TestDovecotKeepsAMessageThatTheLastRoundHasCopiedButNotRecorded(t *testing.T) {
	t.Parallel()
	p := startRandomPair(t, "maildir", rand.New(rand.NewPCG(1, 1)))
	p.service.kill()
	user, number := p.users[0], len(p.messages)
	a := syncPeer{p.servers[0]}
	a.runIMAP(user, "CREATE Filed") // the random work leaves this folder alone
	for n := number; n < number+2; n++ {
		p.messages[n] = &randomMessage{user: user}
		a.runIMAP(user, fmt.Sprintf("APPEND Filed {%d+}\r\n%s", len(formatRandomMessage(n)), formatRandomMessage(n)))
	}
	p.killRoundAfterSync("-f")
	if !slices.ContainsFunc(p.list(1), func(m listed) bool { return m.number == number }) {
		t.Fatal("the round did not copy the message")
	}
	p.failOver(func(server int) {
		p.damage(server, func(int) { p.servers[server].loseFile(user, fmt.Sprintf("letter #%d", number)) })
	})
	p.settle()
	p.audit()
}

// Moving a message leaves a tombstone in Expunged. The active server later
// loses the file, just after a round has checked for damage.
func TestDovecotKeepsAMovedMessageWhoseFileIsLostDuringTheRound(t *testing.T) {
	t.Parallel()
	p := startRandomPair(t, "maildir", rand.New(rand.NewPCG(1, 1)))
	a := syncPeer{p.servers[0]}
	a.runIMAP(p.users[0], "CREATE Filed", "SELECT INBOX", "MOVE 1 Filed")
	p.settle()
	p.service.kill()
	a.runIMAP(p.users[0], "SELECT Filed", `STORE 1 +FLAGS (\Flagged)`)
	p.runRoundWith("rm -f " + a.home(p.users[0]) + "/Maildir/.Filed/cur/*")
	if slices.ContainsFunc(p.list(1), func(m listed) bool { return m.folder == "Filed" }) {
		t.Fatalf("the round did not replicate the loss to the passive server: %v", p.list(1))
	}
	p.service = a.startService(p.command)
	p.settle()
	p.audit()
}

// killRoundAfterSync runs a round on the first server and kills it after one
// "doveadm sync", whose state argument is replaced with flags.
func (p *randomPair) killRoundAfterSync(flags string) { p.runRoundWith(formatSyncAndKill(flags)) }

func formatSyncAndKill(flags string) string {
	return fmt.Sprintf(`/usr/bin/doveadm $(echo "$*" | sed 's/ -s [^ ]* / %s /'); kill -9 $PPID; exit`, flags)
}

// runRoundWith runs a round on the first server, executing the given shell
// commands before each "doveadm sync".
func (p *randomPair) runRoundWith(commands string) {
	const script = `#!/bin/sh
case " $* " in *" sync "*) %s;; esac
exec /usr/bin/doveadm "$@"
`
	bin := p.t.TempDir()
	writeText(p.t, bin+"/doveadm", fmt.Sprintf(script, commands), 0o755)
	round := p.servers[0].command(append(p.command, "--once")...)
	round.Env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"))
	_ = round.Run() // the commands make it fail
}
