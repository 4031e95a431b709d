//go:build e2e

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
)

// These tests put a fault into the middle of a round, where TestPairUnderRandomFaults seldom hits.

// A crash ends a synchronization after the folder that a message has left, and before the one that it has entered.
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

// The user moves a message after the round has read the counters, and after doveadm has passed the new folder.
func TestDovecotKeepsAMessageThatIsMovedDuringTheLastRoundOfItsServer(t *testing.T) {
	t.Parallel()
	p := startRandomPair(t, "maildir", rand.New(rand.NewPCG(1, 1)))
	user, number := p.users[0], len(p.letters)
	p.letters[number] = &randomLetter{user: user}
	a := syncPeer{p.servers[0]}
	a.runIMAP(user, "CREATE Filed", fmt.Sprintf("APPEND Filed {%d+}\r\n%s", len(formatLetter(number)), formatLetter(number)))
	p.settle()
	p.service.kill()

	a.runIMAP(user, "SELECT Filed", `STORE 1 +FLAGS (\Flagged)`)
	move := fmt.Sprintf("/usr/bin/doveadm -c %s move -u %s INBOX mailbox Filed all; ", a.config(), user)
	p.runRoundWith(move + formatSyncAndKill("-f -m Filed"))
	if slices.ContainsFunc(p.list(1), func(m listed) bool { return m.number == number }) {
		t.Fatalf("the round has not removed the message from the passive server: %v", p.list(1))
	}

	p.failOver(func(server int) { p.loseVolume(server); p.isDamaged[server] = true })
	p.settle()
	p.audit()
}

// A crash ends a round after it has copied a message, and before it has recorded that. It also destroys the original.
func TestDovecotKeepsAMessageThatTheLastRoundHasCopiedButNotRecorded(t *testing.T) {
	t.Parallel()
	p := startRandomPair(t, "maildir", rand.New(rand.NewPCG(1, 1)))
	p.service.kill()
	user, number := p.users[0], len(p.letters)
	a := syncPeer{p.servers[0]}
	a.runIMAP(user, "CREATE Filed") // the random work leaves this folder alone
	for n := number; n < number+2; n++ {
		p.letters[n] = &randomLetter{user: user}
		a.runIMAP(user, fmt.Sprintf("APPEND Filed {%d+}\r\n%s", len(formatLetter(n)), formatLetter(n)))
	}
	p.killRoundAfterSync("-f")
	if !slices.ContainsFunc(p.list(1), func(m listed) bool { return m.number == number }) {
		t.Fatal("the round has not copied the message")
	}
	p.failOver(func(server int) {
		p.damage(server, func(int) { p.servers[server].loseFile(user, fmt.Sprintf("letter #%d", number)) })
	})
	p.settle()
	p.audit()
}

// The move of a message has left a tombstone in Expunged. Later the active server loses the file, after a round has looked for damage.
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
		t.Fatalf("the round has not repeated the loss on the passive server: %v", p.list(1))
	}
	p.service = a.startService(p.command)
	p.settle()
	p.audit()
}

// killRoundAfterSync runs a round on the first server, and kills it after one "doveadm sync" with flags in place of its state.
func (p *randomPair) killRoundAfterSync(flags string) { p.runRoundWith(formatSyncAndKill(flags)) }

func formatSyncAndKill(flags string) string {
	return fmt.Sprintf(`/usr/bin/doveadm $(echo "$*" | sed 's/ -s [^ ]* / %s /'); kill -9 $PPID; exit`, flags)
}

// runRoundWith runs a round on the first server, in which some commands of the shell come before each "doveadm sync".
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
