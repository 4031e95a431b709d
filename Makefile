# "make help" lists the targets. It prints the comments that begin with ##.

# cgo is disabled, except for the race detector, which needs it.
export CGO_ENABLED ?= 0

E2E = ./e2e/...

.PHONY: build help demo generate check lint test ci test-lab race macos lint-scripts fuzz controls controls-ci sim soak e2e scenarios
.PHONY: matrix damage torture torture-ci powercut powercut-ci dovecot24 failover mailboxes pair pair-ci routine replay hosts
.PHONY: endurance bench site-cost scale shapes growth microbench lab packages image licenses audit pictures freeze release
.PHONY: check-release contracts

##@ Every day

## Builds the programs in bin.
build:
	go build -o bin/ ./cmd/mailraft ./cmd/mailraft-hook

## Prints this list.
help:
	@awk -F : '/^##@ / { printf "\n%s\n", substr($$0, 5) } /^## / { text = substr($$0, 4) } \
		/^[a-z0-9-]+:/ && text { printf "  %-14s %s\n", $$1, text; text = "" }' Makefile

## Starts three members, breaks them, and counts lost mail.
demo:
	go run ./cmd/mailraft demo

## Writes the generated parts of the documents, golden files, and the expected output of scripts.
generate:
	go test ./docs ./cmd/mailraft -rewrite
	go test ./admin ./fsm -run 'TestOpenAPIDocument|TestScripts' -rewrite
	go test $(dir $(shell find ./mailhost -name golden_test.go)) -run TestGolden -rewrite

## Runs lint and test, as needed before each commit. Needs only Go.
check: lint test contracts
	go -C lab test ./build

## Checks what a rename can break silently: formats, RPCs, templates, the lab's use of the docs, and test patterns.
contracts:
	go -C lab test -vet=off -count=1 ./contracts ./controls

## Runs gofmt, go vet and staticcheck.
lint:
	@files=$$(gofmt -l .); if [ -n "$$files" ]; then echo "not formatted:"; echo "$$files"; exit 1; fi
	go vet -tags e2e ./...
	go -C lab vet -tags e2e ./...
	go -C lab tool staticcheck -tags e2e mailraft/...

## Runs the tests of the product, also the exhaustive ones.
test:
	go test -vet=off ./...

## Runs the gate, .ci/run. Needs root.
ci:
	.ci/run

##@ More checks without root

# The latter are in package member with the tag e2e, because they look inside of the members.
## Runs the tests of lab that need only Go, and those of whole members in real time.
test-lab:
	go -C lab test ./...
	go test -tags e2e -vet=off ./member

# Packages with concurrent goroutines.
RACE = ./cluster/... ./store/... ./smtpd/... ./frontend/... ./deliver/... ./admin/... ./member/...
# Tests that the race detector skips, because they repeat one thing thousands of times.
REPEATED = TestCheckFindsEachFlip|TestCrashEverywhere|TestFailEverywhere|TestFlippedBit|TestJournalAtEveryCrash|TestDamagedJournal|TestFullDisk$$|TestHostileSessions|TestAFloodOfRejections|TestOldDataDirectories|TestDamagedRowsAreNotOverlooked
# It also skips a change of addresses under a running leader. hashicorp/raft 1.7.3 then rewrites the unchanged ID of a
# peer while updateLastAppended reads it.
RACY_LIBRARY = TestTwoMembersSwapTheirAddresses

# The tag pebblegozstd keeps Pebble from compiling a C library that mailraft does not use.
## Runs the race detector. Needs gcc.
race:
	CGO_ENABLED=1 go test -race -tags e2e,pebblegozstd -vet=off -timeout 40m -skip '$(REPEATED)|$(RACY_LIBRARY)' $(RACE)
	CGO_ENABLED=1 go test -race -tags pebblegozstd -vet=off -short ./mailhost/...

## Vets the program and its tests for macOS. Nothing runs them there.
macos:
	GOOS=darwin GOARCH=arm64 go vet ./...

ACTIONLINT = github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

## Checks the shell scripts and the workflows of GitHub. Needs shellcheck.
lint-scripts:
	.ci/check-scripts
	go run $(ACTIONLINT) .github/workflows/*.yml

FUZZTIME ?= 30s

## Runs each fuzz test for FUZZTIME=30s.
fuzz:
	@set -e; grep -rl --include='*_test.go' '^func Fuzz' . | sort | while read -r f; do \
		for t in $$(sed -n 's/^func \(Fuzz[A-Za-z0-9_]*\)(.*/\1/p' "$$f"); do \
			echo "$$t in $$(dirname "$$f")"; \
			go test -run '^$$' -fuzz "^$$t\$$" -fuzztime $(FUZZTIME) "$$(dirname "$$f")" </dev/null; \
		done; \
	done

## Removes safety checks from the source, one at a time, and expects their tests to fail.
controls:
	go -C lab test -count=1 -timeout 45m ./controls -controls

# Leaves out the rules for partial outages and for shapes, which would take a quarter of an hour more.
controls-ci:
	go -C lab test -count=1 -timeout 45m -run 'TestControls$$' ./controls -controls

SEEDS ?= 18
ROUNDS ?= 1
SOAKTIME ?= 1h

# A failed seed prints the command that repeats it. The seeds use the six shapes in turn, unless SIM_SHAPE names one, such as 2x3.
# Then each partial fault is tried ROUNDS times, and the longest waits of mail are printed.
## Simulates members in virtual time while disks, networks and clocks fail.
sim:
	SIM_SEEDS=$(SEEDS) SIM_ROUNDS=$(ROUNDS) go -C lab test -count=1 -timeout 30m -v -run 'TestSeeds$$|TestEpisodes$$|TestHostFaults$$' ./simulation

## Runs sim for SOAKTIME=1h, and growth with five million messages. Needs 75 GB and hours.
soak:
	SIM_TIME=$(SOAKTIME) SIM_ROUNDS=20 SIM_FIRST=$$(date +%s) go -C lab test -count=1 -timeout 0 -v -run 'TestSeeds$$|TestEpisodes$$|TestHostFaults$$|TestDamageStorms' ./simulation
	$(MAKE) growth HELD=$(HELD),5000000

##@ Tests with real programs, as root

## Runs mailraft with Postfix, Dovecot, HAProxy, mail filters and mail programs.
e2e:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 6 -timeout 60m -skip 'TestMatrix$$|TestCyrus$$|TestMailboxServerDies|TestPairUnder|TestShape' $(E2E)

# The scenarios that guard mail best: members die or lose their disks, and mailbox servers fail over or are damaged.
GUARDS = TestKillEachMember|TestKillAllAtOnce|TestLostDisk|TestDamagedDisk|TestIsolatedPrimary|TestFailoverAndBack|TestWalkOfTheReadme
GUARDS := $(GUARDS)|TestMemberDiesWithItsMailboxServer|TestPostfixOnBothSides|TestDovecotDiscardsOnly|TestDovecotSyncNeverSpreadsDamage
GUARDS := $(GUARDS)|TestDovecotSyncRemovesDuplicates|TestDovecotCopyIsEmpty|TestDovecotMovesFromTheReplicator|TestUsersGetTheSameAsFromPostfixAlone
# The scenarios with the settings of real sites, which differ between the versions of Dovecot.
SITE_SETTINGS = TestDovecotTakesNoSharedMessage|TestDovecotRuns|TestDovecotLeavesTheRules|TestDovecotGivesRules
SITE_SETTINGS := $(SITE_SETTINGS)|TestDovecotFindsAStamp|TestDovecotSetupRefusesAPair|TestDovecotLocks|TestDovecotBehavesTheSame

## Runs the part of e2e that guards mail best.
scenarios:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 4 -timeout 25m -run '$(GUARDS)|$(SITE_SETTINGS)|TestGuideIsComplete' ./e2e

## Sends the same messages through five mail programs, and compares them in four kinds of mailbox.
matrix:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 10m -run 'TestMatrix$$' $(E2E)

## Deletes, cuts and changes each file of a member, and then takes its partner's disk.
damage:
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 6 -timeout 30m -run TestDamagedFiles ./e2e -all-files

SHAPES ?= 3 2+witness 2x2+witness
TORTURETIME ?= 10m

# Then it tries each partial fault, which takes seven to ten more minutes for each shape.
## Kills, stops, disconnects and damages members under load, for TORTURETIME=10m in each of the SHAPES.
torture: lab
	for shape in $(SHAPES); do bin/mailraft-lab torture --shape $$shape --time $(TORTURETIME) || exit 1; done
	for shape in $(SHAPES); do bin/mailraft-lab partial --shape $$shape || exit 1; done

# Runs a new seed for one minute, and briefly seed 231, which begins with a full disk and has
# found an error before. The partial fault ends as soon as mail flows again.
torture-ci: lab
	timeout 240 bin/mailraft-lab torture --time 60s
	for seed in 231; do timeout 200 bin/mailraft-lab torture --seed $$seed --time 10s || exit 1; done
	timeout 400 bin/mailraft-lab partial --time 2s port-blocked:leader

POWERCUTTIME ?= 10m

# Their disks lose data that was not flushed.
## Cuts the power of members on ext4 and XFS, for POWERCUTTIME=10m in each of the SHAPES.
powercut: lab
	for shape in $(SHAPES); do bin/mailraft-lab powercut --shape $$shape --time $(POWERCUTTIME) || exit 1; done

powercut-ci: lab
	timeout 180 bin/mailraft-lab powercut --time 40s

##@ Tests of two Dovecots, as root

# Dovecot 2.4 needs the libraries of Debian 13, so tests run it in a tree of its own.
DOVECOT24 ?= /var/cache/mailraft-dovecot24

$(DOVECOT24)/bin/bash:
	rm -rf --one-file-system $(DOVECOT24) $(DOVECOT24).new
	mmdebstrap --variant=extract --include=base-files,bash,coreutils,dash,findutils,grep,sed,util-linux,dovecot-flatcurve,dovecot-imapd,dovecot-lmtpd,dovecot-pop3d,dovecot-sieve trixie $(DOVECOT24).new
	printf '%s\n' root:x:0:0::/root:/bin/sh mail:x:8:8::/:/bin/false nobody:x:65534:65534::/:/bin/false >$(DOVECOT24).new/etc/passwd
	printf '%s\n' root:x:0: nogroup:x:65534: >$(DOVECOT24).new/etc/group
	mv $(DOVECOT24).new $(DOVECOT24)

## Tries the settings of real sites with Dovecot 2.4.
dovecot24: | $(DOVECOT24)/bin/bash
	go -C lab test -tags e2e -vet=off -v -count=1 -parallel 4 -timeout 25m -run '$(SITE_SETTINGS)|TestDovecotPair' ./e2e -dovecot24 $(DOVECOT24)

# It needs both cores, so it does not run beside other scenarios.
## Kills a Dovecot whose replica is behind, brings it back, and audits the mailboxes of 30 users.
failover:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m -run TestMailboxServerDies ./e2e -scenario-time 25m $(FAILOVERFLAGS)

## Runs failover with Dovecot 2.4, and fails over two Cyrus servers.
mailboxes: | $(DOVECOT24)/bin/bash
	$(MAKE) failover FAILOVERFLAGS='-dovecot24 $(DOVECOT24)'
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 15m -run 'TestCyrus$$' $(E2E)

PAIRSEED ?= $(shell date +%s)
PAIR = go -C lab test -tags e2e -vet=off -v -count=1 -timeout 2h ./e2e -scenario-time 1h

# Each kind of fault happens once, with Maildir and mdbox, and with Dovecot 2.3 and 2.4.
## Damages, kills and fails over the servers at random while users work. PAIRSEED=N repeats a run.
pair: | $(DOVECOT24)/bin/bash
	$(PAIR) -run TestPairUnder -pair-seed $(PAIRSEED) -pair-episodes 14
	$(PAIR) -run 'TestPairUnder|TestDovecotSync' -pair-seed $(PAIRSEED) -pair-episodes 14 -dovecot24 $(DOVECOT24)

# Shares the kinds of faults between the two formats.
pair-ci:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m ./e2e -run TestPairUnder -pair-seed $(PAIRSEED)

# Each format and version of Dovecot gets a quarter of them.
## Runs 5,000 random actions of users and administrators, which must cause no suspension or reseed.
routine: | $(DOVECOT24)/bin/bash
	$(PAIR) -run TestPairInOrdinaryUse -pair-seed $(PAIRSEED) -routine-actions 1252
	$(PAIR) -run TestPairInOrdinaryUse -pair-seed $(PAIRSEED)1 -routine-actions 1248 -dovecot24 $(DOVECOT24)

REPLAYS ?= 4

## Checks that the model of a pair behaves like real Dovecots.
replay:
	go test -tags e2e -vet=off -v -count=1 -timeout 30m ./mailhost/replication/scheduler -run TestRealDovecots -replays $(REPLAYS)

##@ Tests on fresh Debian hosts, as root

HOSTTEST = TestPackage
HOSTTIME = 4h

# The trap removes the hosts also after a timeout.
## Runs the tests of lab/hosts that match HOSTTEST=TestPackage, with HOSTFLAGS. See also ".ci/run list".
hosts:
	trap 'lab/hosts/debian-hosts down' EXIT; \
		go -C lab test -tags e2e -vet=off -v -count=1 -timeout $(HOSTTIME) -run '$(HOSTTEST)$$' ./hosts $(HOSTFLAGS)

# No mail may be lost or doubled, and nothing may keep growing. A shorter run writes only bin/endurance.json.
# The site keeps more than one processor busy. With only two, run no other test beside it, or its waits can time out.
## Runs a site for ENDURANCETIME=1h with users and faults, and writes docs/development/endurance.md.
endurance: export ENDURANCETIME ?= 1h
endurance: lab
	$(MAKE) hosts HOSTTEST=TestEndurance HOSTTIME=0
	bin/mailraft-lab endurance

##@ Measurements, as root on an idle machine

## Compares the speed with Postfix, and writes docs/development/benchmarks.md and a line of the README. Takes half an hour.
bench: lab
	-[ -x /usr/sbin/postconf ] || RUNLEVEL=1 apt-get install -qy --no-install-recommends postfix
	-command -v strace >/dev/null || apt-get install -qy --no-install-recommends strace
	bin/mailraft-lab bench report
	$(MAKE) site-cost

## Compares a pair with Dovecot 2.3 and its replicator, and writes the end of docs/development/benchmarks.md. Needs 4 GB.
site-cost:
	TMPDIR=/dev/shm go -C lab test -tags e2e -vet=off -v -count=1 -timeout 1h -run TestSiteCost ./e2e -scenario-time 1h \
		-cost-page $(CURDIR)/docs/development/benchmarks.md

## Measures the load and the lag of two Dovecots with 10,000 mailboxes, for docs/development/measurements.md. Needs 4 GB.
scale:
	TMPDIR=/dev/shm go -C lab test -tags e2e -vet=off -v -count=1 -timeout 1h -run TestScale ./e2e -scale 10000

## Measures a witness behind a slow line, and shards, for docs/install/sizing.md. SHAPEFLAGS=-short sends less mail.
shapes:
	go -C lab test -tags e2e -vet=off -v -count=1 -timeout 30m -run TestShape ./e2e $(SHAPEFLAGS)

HELD ?= 10000,100000,1000000

## Measures with up to a million messages in the Safety Net, and writes bin/growth.md. Needs 15 GB of disk.
growth: lab
	bin/mailraft-lab bench growth --held $(HELD)

## Runs Go's benchmarks.
microbench:
	go test -tags e2e -run '^$$' -bench . -benchmem ./...

# The lab compiles the mailraft binary that it starts.
## Builds bin/mailraft-lab, which has further benchmarks and fault tests.
lab:
	go -C lab build -o ../bin/mailraft-lab .

##@ Packages and releases

# PACKAGE_GO is the newest patch release of Go, independently of the version that is installed here.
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

## Writes packages, archives and images to bin/packages. For one file: ARCHITECTURES=amd64 FORMATS=deb.
packages:
	cmd/mailraft/packaging/build.sh

## Writes only the container image for this architecture.
image:
	$(MAKE) packages FORMATS=image ARCHITECTURES=$$(go env GOARCH)

## Prints the licenses of everything that is linked into the program.
licenses:
	@go -C lab run ./licenses

VULNDB ?= https://vuln.go.dev

# The program includes the Go version that built it. Without network access: make audit VULNDB=file:///path
## Verifies all modules, and looks for known vulnerabilities in them and in the packaged program.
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

## Takes the pictures of the console in the documents again. Needs Chromium.
pictures:
	go -C lab test -tags e2e -vet=off -count=1 -timeout 10m -run 'TestConsole$$|TestHelpdesk$$|TestConsoleShowsSite$$' ./e2e -pictures $(CURDIR)/docs/pictures

# It never replaces those of a release.
## Keeps a data directory, the encoded fields and the API, with which all later versions must stay compatible.
freeze:
	@[ ! -e $(FROZEN) ] || { echo "$(FROZEN) exists; delete it only if $(RELEASE) was never published"; exit 1; }
	go test -count=1 ./admin -run 'TestOpenAPIDocument|TestAPIKeeps'
	go test -count=1 ./member -run TestOldDataDirectories -freeze $(CURDIR)/$(FROZEN)/data.tar.gz
	go test -count=1 ./fsm -run TestNewEncodedFields -freeze $(CURDIR)/$(FROZEN)/fields.txt
	cp docs/reference/openapi.json $(FROZEN)

# Flags in the environment must not change them.
## Writes the files of a release and their checksums to bin/release.
release:
	@[ -z "$$(git status --porcelain)" ] || { echo "commit all changes first"; exit 1; }
	@grep -qx '## $(RELEASE)' CHANGELOG.md || { echo "CHANGELOG.md has no section for $(RELEASE)"; exit 1; }
	@cmp docs/reference/openapi.json $(FROZEN)/openapi.json || { echo "run: make freeze"; exit 1; }
	GOFLAGS="-trimpath -buildvcs=false" GOAMD64=v1 GOARM64=v8.0 $(MAKE) packages VERSION=$(RELEASE)
	rm -rf bin/release bin/packages/*/
	mv bin/packages bin/release
	cd bin/release && LC_ALL=C sha256sum mailraft* >SHA256SUMS

## Builds the release again, in another directory and with an empty cache. All files must be the same.
check-release:
	test -f bin/release/SHA256SUMS
	dir=$$(mktemp -d) && trap 'rm -rf $$dir' EXIT && git clone -q . $$dir/source && \
		GOCACHE=$$dir/cache $(MAKE) -C $$dir/source release && \
		cd $$dir/source/bin/release && sha256sum --check $(CURDIR)/bin/release/SHA256SUMS
