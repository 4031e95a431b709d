#!/bin/sh
# Builds packages and archives in bin/packages. "make packages" sets the variables and runs this
# script from the repository root.
set -eu
umask 022 # file permissions carry over into the packages
: "$VERSION" "$GOTOOLCHAIN" "$NFPM" "$ARCHITECTURES" "$FORMATS"

here=deploy/packaging
out=bin/packages
module=$(go list -m)
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct) # for reproducible builds
export SOURCE_DATE_EPOCH

# build_programs compiles mailraft and its hook. It fails if the wrong Go version was used.
build_programs() {
	# shellcheck disable=SC2086 # BUILDFLAGS may contain multiple flags
	GOOS=linux GOARCH=$ARCH CGO_ENABLED=0 go build $BUILDFLAGS -ldflags "-w -X $module/member.packaged=$VERSION" -o "$STAGE/" ./cmd/mailraft ./cmd/mailraft-hook
	built=$(go version "$STAGE/mailraft")
	case $built in
	*": $GOTOOLCHAIN") ;;
	*)
		echo "$built, but packages must be built with $GOTOOLCHAIN; check GOTOOLCHAIN and GOENV" >&2
		exit 1
		;;
	esac
}

# write_manual converts the generated command reference to a man page.
write_manual() {
	{
		printf '%% mailraft 8\n\n# NAME\n\nmailraft - replicated mail queue\n\n'
		sed -E -e '/^<!--/d' -e 's/<br>/\n\n/' -e 's/\[([^]]+)\]\([^)]*\)/\1/g' deploy/packaging/manual.md
	} >"$out/manual.md"
	go run github.com/cpuguy83/go-md2man/v2 -in "$out/manual.md" -out "$out/mailraft.8"
	gzip -9n "$out/mailraft.8"
	rm "$out/manual.md"
}

# copy_documents copies the docs and the design notes they link to, preserving paths so that relative links work.
copy_documents() {
	git ls-files LICENSE ':(glob)*.md' ':(glob)**/DESIGN.md' docs ':!*.go' | while read -r file; do
		install -D -m 644 "$file" "$STAGE/doc/$file"
	done
	find "$STAGE/doc" -exec touch -d "@$SOURCE_DATE_EPOCH" {} +
}

# copy_collection copies the Ansible collection, without its tests, lint settings and design notes.
copy_collection() {
	git -C deploy/ansible ls-files ':!tests' ':!.*' ':!DESIGN.*' | while read -r file; do
		install -D -m 644 "deploy/ansible/$file" "$STAGE/ansible/$file"
	done
	find "$STAGE/ansible" -exec touch -d "@$SOURCE_DATE_EPOCH" {} +
}

# pack NAME writes a reproducible archive of the directory $out/NAME to standard output.
pack() {
	tar -C $out --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$1" | gzip -n
}

# write_chart packages the Helm chart, with the same version as the image. It doesn't need Helm.
write_chart() {
	git -C deploy/helm ls-files | while read -r file; do
		install -D -m 644 "deploy/helm/$file" "$out/mailraft/$file"
	done
	sed -i -E "s/^(version|appVersion): .*/\\1: $VERSION/" $out/mailraft/Chart.yaml
	pack mailraft >"$out/mailraft-$VERSION.tgz"
	rm -r $out/mailraft
}

if git merge-base --is-ancestor "v${VERSION%%-dev*}" HEAD^ 2>/dev/null; then
	echo "$VERSION would not sort after an earlier release; increase nextRelease in member/version.go" >&2
	exit 1
fi
rm -rf $out
mkdir -p $out
write_manual
go -C lab run ./licenses >$out/copyright
for ARCH in $ARCHITECTURES; do
	name=mailraft-$VERSION-linux-$ARCH
	STAGE=$out/$name
	export ARCH STAGE
	mkdir "$STAGE"
	build_programs
	copy_documents
	copy_collection
	cp $here/mailraft.service $here/mailraft-frontend.service $here/mailraft-console.service $here/mailraft-firewall*.service $here/mailraft-haproxy.service $here/mailraft-reconcile-queue.service $here/mailraft-handover.service $here/mailraft-host.service $here/mailraft-import@.* $here/mailraft-restart.service $here/certbot-hook.sh $here/mailraft.toml $here/mailraft.bash $out/mailraft.8.gz $out/copyright docs/monitoring/* "$STAGE"
	for format in $FORMATS; do
		case $format in
		tar.gz) pack "$name" >"$STAGE.tar.gz" ;;
		chart) write_chart ;; # the same for every architecture
		image) go -C lab run ./image "$PWD/$STAGE" "$ARCH" "$VERSION" >"$out/mailraft-$VERSION-image-$ARCH.tar" ;;
		*) go run "$NFPM" package --config $here/nfpm.yaml --packager "$format" --target $out ;;
		esac
	done
done
rm $out/mailraft.8.gz $out/copyright
ls -l $out
