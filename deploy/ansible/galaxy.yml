---
namespace: mailraft
name: deploy
version: 0.10.0
readme: README.md
description: Install a mailraft pair or a standalone cluster on Debian
authors: [mailraft maintainers]
tags: [infrastructure, linux]
build_ignore: [tests]
