# cgo is disabled, except for the race detector, which needs it.
export CGO_ENABLED ?= 0

# Packages with concurrent goroutines.
RACE = ./cluster/... ./store/... ./smtpd/... ./frontend/... ./deliver/... ./admin/... ./member/...
# Tests that the race detector skips, because they repeat one thing thousands of times.
REPEATED = TestCheckFindsEachFlip|TestCrashEverywhere|TestFailEverywhere|TestFlippedBit|TestJournalAtEveryCrash|TestDamagedJournal|TestFullDisk$$|TestHostileSessions|TestAFloodOfRejections|TestOldDataDirectories|TestDamagedRowsAreNotOverlooked
# It also skips a change of addresses under a running leader. hashicorp/raft 1.7.3 then rewrites the unchanged ID of a
# peer while updateLastAppended reads it.
RACY_LIBRARY = TestTwoMembersSwapTheirAddresses
FUZZTIME ?= 30s
E2E = ./e2e/...

.PHONY: build check pictures licenses lab generate test test-lab race lint macos lint-scripts e2e scenarios dovecot24 failover pair pair-ci routine replay scale damage matrix bench site-cost growth microbench fuzz audit packages freeze release check-release image demo sim soak torture torture-ci powercut powercut-ci endurance hosts pages mailboxes site downtime handover update move faults installers watchdog recipes spool spool-cost shapes controls controls-ci ci

build:
	go build -o bin/ ./cmd/mailraft ./cmd/mailraft-hook

# Writes packages, archives and container images to bin/packages. PACKAGE_GO is the newest patch
# release of Go, independently of the version that is installed here.
PACKAGE_GO = go1.26.10
RELEASE = $(shell sed -n 's/^const nextRelease = "\(.*\)"$$/\1/p' member/version.go)
COMMIT_TIME = $(shell TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd)
COMMIT_ID = $(shell git rev-parse HEAD | cut -c1-8)
FROZEN = testdata/releases/$(RELEASE)

packages audit: export GOTOOLCHAIN = $(PACKAGE_GO)
packages: export VERSION ?= $(RELEASE)-dev.$(COMMIT_TIME).g$(COMMIT_ID)$(if $(shell git status --porcelain),.modified)
packages: export BUILDFLAGS ?= -trimpath
packages: export ARCHITECTURES ?= amd64 arm64
packages: export FORMATS ?= deb rpm tar.gz image
packages: export NFPM = github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0
packages:
	cmd/mailraft/packaging/build.sh

# Keeps a data directory, the encoded fields and the description of the API, with which all later versions must stay compatible.
# It never replaces those of a release.
freeze:
	@[ ! -e $(FROZEN) ] || { echo "$(FROZEN) exists; delete it only if $(RELEASE) was never published"; exit 1; }
	go test -count=1 ./admin -run 'TestOpenAPIDocument|TestAPIKeeps'
	go test -count=1 ./member -run TestOldDataDirectories -freeze $(CURDIR)/$(FROZEN)/data.tar.gz
	go test -count=1 ./fsm -run TestNewEncodedFields -freeze $(CURDIR)/$(FROZEN)/fields.txt
	cp docs/openapi.json $(FROZEN)

# Writes the files of a release and their checksums to bin/release. Flags in the environment must not change them.
release:
	@[ -z "$$(git status --porcelain)" ] || { echo "commit all changes first"; exit 1; }
	@grep -qx '## $(RELEASE)' CHANGELOG.md || { echo "CHANGELOG.md has no section for $(RELEASE)"; exit 1; }
	@cmp docs/openapi.json $(FROZEN)/openapi.json || { echo "run: make freeze"; exit 1; }
	GOFLAGS="-trimpath -buildvcs=false" GOAMD64=v1 GOARM64=v8.0 $(MAKE) packages VERSION=$(RELEASE)
	rm -rf bin/release bin/packages/*/
	mv bin/packages bin/release
	cd bin/release && LC_ALL=C sha256sum mailraft* >SHA256SUMS

# Builds the release again, in another directory and with an empty cache of the compiler. All files must be the same.
check-release:
	test -f bin/release/SHA256SUMS
	dir=$$(mktemp -d) && trap 'rm -rf $$dir' EXIT && git clone -q . $$dir/source && \
		GOCACHE=$$dir/cache $(MAKE) -C $$dir/source release && \
		cd $$dir/source/bin/release && sha256sum --check $(CURDIR)/bin/release/SHA256SUMS

# Writes a container image for "docker load" and "podman load" to bin/packages.
image:
	$(MAKE) packages FORMATS=image ARCHITECTURES=$$(go env GOARCH)

# Prints the licenses of everything that is linked into the program. The packages contain them.
licenses:
	@go -C lab run ./licenses

# Benchmarks and fault tests. The lab compiles the mailraft binary that it starts.
lab:
	go -C lab build -o ../bin/mailraft-lab .

test:
	go test -vet=off ./...

# Runs what a contributor needs before each commit. It needs only Go, and no root.
check: lint test
	go -C lab test ./controls ./build

# Writes the generated parts of the documents, and the output that the scripts in testdata expect.
generate:
	go test ./docs ./cmd/mailraft -rewrite
	go test ./admin ./fsm -run 'TestOpenAPIDocument|TestScripts' -rewrite
	go test $(dir $(shell find ./mailhost -name golden_test.go)) -run TestGolden -rewrite

# The tests of the lab that need only Go, and the tests that run whole members in real time. The latter
# are in package member with the tag e2e, because they look inside of the members.
test-lab:
	go -C lab test ./...
	go test -tags e2e -vet=off ./member

# The tag pebblegozstd keeps Pebble from compiling a C library that mailraft does not use.
race:
	CGO_ENABLED=1 go test -race -tags e2e,pebblegozstd -vet=off -timeout 40m -skip '$(REPEATED)|$(RACY_LIBRARY)' $(RACE)

lint:
	@files=$$(gofmt -l .); if [ -n "$$files" ]; then echo "not formatted:"; echo "$$files"; exit 1; fi
	go vet -tags e2e ./...
	go -C lab vet -tags e2e ./...
	go -C lab tool staticcheck -tags e2e mailraft/...

# Checks that the program and its tests compile for macOS. Nothing runs them there.
macos:
	GOOS=darwin GOARCH=arm64 go vet ./...

# Checks the shell scripts, and the workflows of GitHub. Needs shellcheck, and so is no part of "make check".
ACTIONLINT = github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

lint-scripts:
	.ci/check-scripts
	go run $(ACTIONLINT) .github/workflows/*.yml

# Scenarios with the real program and other mail programs.
e2e:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 6 -timeout 60m -skip 'TestMatrix$$|TestCyrus$$|TestMailboxServerDies|TestPairUnder|TestShape' $(E2E)

# The scenarios that guard mail best: members die or lose their disks, and mailbox servers fail over or are damaged.
GUARDS = TestKillEachMember|TestKillAllAtOnce|TestLostDisk|TestDamagedDisk|TestIsolatedPrimary|TestFailoverAndBack|TestWalkOfTheReadme
GUARDS := $(GUARDS)|TestMemberDiesWithItsMailboxServer|TestPostfixOnBothSides|TestDovecotDiscardsOnly|TestDovecotSyncNeverSpreadsDamage
GUARDS := $(GUARDS)|TestDovecotSyncRemovesDuplicates|TestDovecotCopyIsEmpty|TestDovecotMovesFromTheReplicator|TestUsersGetTheSameAsFromPostfixAlone
# The scenarios with the settings of real sites, which differ between the versions of Dovecot.
SITE_SETTINGS = TestDovecotTakesNoSharedMessage|TestDovecotRuns|TestDovecotLeavesTheRules|TestDovecotGivesRules
SITE_SETTINGS := $(SITE_SETTINGS)|TestDovecotFindsAStamp|TestDovecotSetupRefusesAPair|TestDovecotLocks

scenarios:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 4 -timeout 15m -run '$(GUARDS)|$(SITE_SETTINGS)' ./e2e

damage:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 6 -timeout 30m -run TestDamagedFiles ./e2e -all-files

# Kills a Dovecot whose replica is behind, brings it back, and audits the mailboxes of 30 users.
# It needs both cores, so it does not run beside other scenarios. Requires root.
failover:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m -run TestMailboxServerDies ./e2e -scenario-time 25m $(FAILOVERFLAGS)

# Dovecot 2.4 needs the libraries of Debian 13, so tests run it in a tree of its own.
DOVECOT24 ?= /var/cache/mailraft-dovecot24

$(DOVECOT24)/bin/bash:
	rm -rf --one-file-system $(DOVECOT24) $(DOVECOT24).new
	mmdebstrap --variant=extract --include=base-files,bash,coreutils,dash,findutils,grep,sed,util-linux,dovecot-flatcurve,dovecot-imapd,dovecot-lmtpd,dovecot-pop3d,dovecot-sieve trixie $(DOVECOT24).new
	printf '%s\n' root:x:0:0::/root:/bin/sh mail:x:8:8::/:/bin/false nobody:x:65534:65534::/:/bin/false >$(DOVECOT24).new/etc/passwd
	printf '%s\n' root:x:0: nogroup:x:65534: >$(DOVECOT24).new/etc/group
	mv $(DOVECOT24).new $(DOVECOT24)

dovecot24: | $(DOVECOT24)/bin/bash
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 4 -timeout 15m -run '$(SITE_SETTINGS)' ./e2e -dovecot24 $(DOVECOT24)

# Damages, kills and fails over two Dovecots at random while users work. Each kind of fault happens once, with Maildir and
# mdbox, and with Dovecot 2.3 and 2.4. Requires root.
PAIRSEED ?= $(shell date +%s)
PAIR = go -C lab test -tags e2e -vet=off -v -count=1 -timeout 2h ./e2e -scenario-time 1h

pair: | $(DOVECOT24)/bin/bash
	$(PAIR) -run TestPairUnder -pair-seed $(PAIRSEED) -pair-episodes 14
	$(PAIR) -run 'TestPairUnder|TestDovecotSync' -pair-seed $(PAIRSEED) -pair-episodes 14 -dovecot24 $(DOVECOT24)

# Shares the kinds of faults between the two formats.
pair-ci:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m ./e2e -run TestPairUnder -pair-seed $(PAIRSEED)

# Lets users and administrators do 5,000 things without a fault, a quarter with each format and version of Dovecot. Requires root.
routine: | $(DOVECOT24)/bin/bash
	$(PAIR) -run TestPairInOrdinaryUse -pair-seed $(PAIRSEED) -routine-actions 1252
	$(PAIR) -run TestPairInOrdinaryUse -pair-seed $(PAIRSEED)1 -routine-actions 1248 -dovecot24 $(DOVECOT24)

# Plays random histories with the model of a pair and with real Dovecots, and compares the results. Requires root.
REPLAYS ?= 4

replay:
	go test -tags e2e -vet=off -v -count=1 -timeout 30m ./mailhost/pair -run TestRealDovecots -replays $(REPLAYS)

# Prints the figures for "How many mailboxes" in docs/dovecot.md. It needs 4 GB of memory for the mailboxes. Requires root.
scale:
	TMPDIR=/dev/shm go -C lab test -tags e2e -vet=off -v -count=1 -timeout 1h -run TestScale ./e2e -scale 10000

# Writes the pictures of the console in the documents.
pictures:
	go -C lab test -tags e2e -vet=off -count=1 -timeout 10m -run 'TestConsole$$|TestHelpdesk$$|TestConsoleShowsSite$$' ./e2e -pictures $(CURDIR)/docs/pictures

# Sends the same messages through all mail programs, and compares them in all mailboxes.
matrix:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 10m -run 'TestMatrix$$' $(E2E)

# "make hosts" installs the package on three fresh Debian machines, and operates them with the
# commands of the documents. "make pages" runs the commands of docs/dovecot.md and docs/postfix.md
# on six machines, with Dovecot and Postfix from Debian. Both require root. The trap removes the
# machines also after a timeout.
HOSTTIME = 45m

hosts: HOSTTEST = TestPackage
pages: HOSTTEST = TestPages
hosts pages:
	trap 'lab/hosts/debian-hosts down' EXIT; \
		go -C lab test -tags e2e -vet=off -v -count=1 -timeout $(HOSTTIME) -run '$(HOSTTEST)$$' ./hosts $(HOSTFLAGS)

# Fails over real mailbox servers. On fresh machines, it follows docs/dovecot.md with Debian 12
# (Dovecot 2.3) and Debian 13 (Dovecot 2.4), and counts the commands. It also follows docs/cyrus.md.
# It runs "make failover" with Dovecot 2.4. Requires root.
mailboxes: | $(DOVECOT24)/bin/bash
	$(MAKE) failover FAILOVERFLAGS='-dovecot24 $(DOVECOT24)'
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 15m -run 'TestCyrus$$' $(E2E)
	$(MAKE) hosts HOSTTEST='TestMailboxesOnDebian1[23]'

# Adds mailraft to a running site of Postfix and Dovecot with docs/behind-postfix.md, cuts the power of its first server, and
# takes mailraft off again. Then it replaces each server. The same probes must give the same results each time. Requires root.
site:
	$(MAKE) hosts HOSTTEST='TestSite.*OnDebian1[23]' HOSTTIME=2h

# Measures for how long the users of such a site cannot log in after a switch, a reboot and a power cut. HOSTFLAGS=-runs=1
# measures each event once instead of five times. Requires root and an idle machine.
downtime:
	$(MAKE) hosts HOSTTEST='TestDowntimeOnDebian1[23]' HOSTTIME=2h

# Reboots, restarts and separates the hosts of such a site, and checks when users move. Requires root.
handover:
	$(MAKE) hosts HOSTTEST='TestHandoverOnDebian1[23]' HOSTTIME=1h

# Installs a package with other scripts and templates on such a site, and updates HAProxy and Dovecot. Requires root.
update:
	$(MAKE) hosts HOSTTEST='TestUpdateOnDebian1[23]' HOSTTIME=1h

# Moves such a site to Debian 13 with docs/debian-13.md while users work. Requires root, mbsync and mpop.
move:
	$(MAKE) hosts HOSTTEST='TestMoveAnd.*' HOSTTIME=2h

# Pauses, overloads, partitions and kills the hosts of such a site, counts the failovers, and audits the mailboxes. Requires root.
faults:
	$(MAKE) hosts HOSTTEST='TestFaultsOnDebian1[23]' HOSTTIME=2h

# Adds mailraft to sites with the settings of six popular installers, and counts the changes by hand. Requires root.
installers:
	$(MAKE) hosts HOSTTEST=TestInstallers HOSTTIME=2h

# Breaks the programs of a site one at a time, on each server, and repairs them with the remedies that the status prints. Requires root.
watchdog:
	$(MAKE) hosts HOSTTEST='TestWatchdogOnDebian1[23]' HOSTTIME=4h

# Loses a server with all kinds of mail in its Postfix, and counts at the final receivers. "make spool-cost" measures what the
# copies of that mail cost. Both require root.
spool:
	$(MAKE) hosts HOSTTEST='TestSpoolOnDebian1[23]' HOSTTIME=1h

spool-cost:
	$(MAKE) hosts HOSTTEST=TestSpoolCost HOSTTIME=1h

# Follows docs/second-server.md on a site, and lets its servers fail. Requires root and mbsync.
recipes:
	$(MAKE) hosts HOSTTEST='TestRecipes.*' HOSTTIME=2h

# Tests a witness and shards with much mail, and prints the figures of docs/sizing.md. SHAPEFLAGS=-short sends
# a tenth of the mail. Then it cuts the power of one of two fresh servers with a witness. Requires root.
shapes:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m -run TestShape ./e2e $(SHAPEFLAGS)
	$(MAKE) hosts HOSTTEST=TestTwoServersAndWitness

# Simulates members in virtual time while disks, networks and clocks fail. A failed seed prints
# the command that repeats it. To run it longer: make soak SOAKTIME=8h
# The seeds use the six shapes in turn, unless SIM_SHAPE names one.
# Then each partial fault is tried ROUNDS times, and the longest waits of mail are printed.
SEEDS ?= 18
ROUNDS ?= 1
SOAKTIME ?= 1h

sim:
	SIM_SEEDS=$(SEEDS) SIM_ROUNDS=$(ROUNDS) go -C lab test -count=1 -timeout 30m -v -run 'TestSeeds$$|TestEpisodes$$|TestHostFaults$$' ./simulation

# Runs real processes under load while members, disks, links and clocks fail. Cutting links and
# filling disks requires root. Then it tries each partial fault, which takes seven to ten more minutes.
# It does both for each of the SHAPES.
SHAPES ?= 3 2+witness 2x2+witness
TORTURETIME ?= 10m

torture: lab
	for shape in $(SHAPES); do bin/mailraft-lab torture --shape $$shape --time $(TORTURETIME) || exit 1; done
	for shape in $(SHAPES); do bin/mailraft-lab partial --shape $$shape || exit 1; done

# Runs a new seed for one minute, and briefly seed 231, which begins with a full disk and has
# found an error before. The partial fault ends as soon as mail flows again.
torture-ci: lab
	timeout 240 bin/mailraft-lab torture --time 60s
	for seed in 231; do timeout 200 bin/mailraft-lab torture --seed $$seed --time 10s || exit 1; done
	timeout 400 bin/mailraft-lab partial --time 2s port-blocked:leader

# Cuts the power of real members on ext4 and XFS. Their disks lose data that was not flushed.
# Requires root.
POWERCUTTIME ?= 10m

powercut: lab
	for shape in $(SHAPES); do bin/mailraft-lab powercut --shape $$shape --time $(POWERCUTTIME) || exit 1; done

powercut-ci: lab
	timeout 180 bin/mailraft-lab powercut --time 40s

# Runs the site of docs/behind-postfix.md for an hour, with users, failovers and damaged files. No mail may be lost or doubled,
# and nothing may keep growing. Writes bin/endurance.json, and after a whole hour also docs/endurance.md. Requires root.
endurance: export ENDURANCETIME ?= 1h
endurance: lab
	$(MAKE) hosts HOSTTEST=TestEndurance HOSTTIME=0
	bin/mailraft-lab endurance

# Removes safety checks from the source, one at a time. Their tests must fail.
controls:
	go -C lab test -count=1 -timeout 45m ./controls -controls

# Leaves out the rules for partial outages and for shapes, which would take a quarter of an hour more.
controls-ci:
	go -C lab test -count=1 -timeout 45m -run 'TestControls$$' ./controls -controls

# Runs the simulation for SOAKTIME, and then the benchmarks with up to five million messages. This needs 75 GB of disk space and some hours.
soak:
	SIM_TIME=$(SOAKTIME) SIM_ROUNDS=20 SIM_FIRST=$$(date +%s) go -C lab test -count=1 -timeout 0 -v -run 'TestSeeds$$|TestEpisodes$$|TestHostFaults$$|TestDamageStorms' ./simulation
	$(MAKE) growth HELD=$(HELD),5000000

# Compares mailraft with Postfix, and writes docs/benchmarks.md and the figures of the README. Needs root, openssl and half an hour.
bench: lab
	-[ -x /usr/sbin/postconf ] || RUNLEVEL=1 apt-get install -qy --no-install-recommends postfix
	-command -v strace >/dev/null || apt-get install -qy --no-install-recommends strace
	bin/mailraft-lab bench report
	$(MAKE) site-cost

# Compares a pair with a single Dovecot 2.3 and with its replicator, and writes the last section of docs/benchmarks.md. Needs root,
# 4 GB of memory and a quarter of an hour.
site-cost:
	TMPDIR=/dev/shm go -C lab test -tags e2e -vet=off -v -count=1 -timeout 1h -run TestSiteCost ./e2e -scenario-time 1h \
		-cost-page $(CURDIR)/docs/benchmarks.md

# Measures with different numbers of stored messages, and writes bin/growth.md.
# A million messages need 15 GB of disk space.
HELD ?= 10000,100000,1000000
growth: lab
	bin/mailraft-lab bench growth --held $(HELD)

microbench:
	go test -tags e2e -run '^$$' -bench . -benchmem ./...

# Runs every fuzz test for FUZZTIME.
fuzz:
	@set -e; grep -rl --include='*_test.go' '^func Fuzz' . | sort | while read -r f; do \
		for t in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' "$$f"); do \
			echo "$$t in $$(dirname "$$f")"; \
			go test -run '^$$' -fuzz "^$$t\$$" -fuzztime $(FUZZTIME) "$$(dirname "$$f")" </dev/null; \
		done; \
	done

# Verifies the checksums of all modules, and looks for known vulnerabilities in the source and in
# the packaged program, which includes the Go version that built it. The latter two need network
# access or a copy of the database: make audit VULNDB=file:///path
VULNDB ?= https://vuln.go.dev
audit: packages
	go mod verify
	GOBIN=$(CURDIR)/bin go install golang.org/x/vuln/cmd/govulncheck@latest
	@for part in ./... "-mode binary $$(echo bin/packages/*-linux-amd64/mailraft)"; do \
		bin/govulncheck -db $(VULNDB) $$part; code=$$?; \
		if [ $$code -eq 3 ]; then exit 3; fi; \
		if [ $$code -ne 0 ]; then \
			echo "NOT CHECKED: known vulnerabilities, because $(VULNDB) is not reachable. Repeat this with network access, or with VULNDB=file:///path for a copy of the database."; \
		fi; \
	done

demo:
	go run ./cmd/mailraft demo

ci:
	.ci/run
