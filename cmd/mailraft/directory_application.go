package main

import (
	"cmp"

	"github.com/urfave/cli/v2"

	"mailraft/admin/api"
	"mailraft/internal/mail"
)

// applicationKind defines the "directory application" commands.
func applicationKind() objectKind[api.Application] {
	return objectKind[api.Application]{
		name:     "application",
		plural:   "applications",
		api:      "applications",
		argument: "NAME",
		example:  "staging --recipient @qa.example.org --sender @staging.example.org",
		usage: "An application is the policy for a program that submits mail. It grants no permission to relay.\n" +
			"It applies to the login or client certificate called NAME, and to other clients in its networks.\n" +
			"Declaring an application exempts it from the rate limits in [smtp.limits].",
		flags: []cli.Flag{
			clearableListFlag("network", "`NETWORK` or IP address of its clients"),
			clearableListFlag("recipient", "`ADDRESS` or @DOMAIN that it may send to; default: any"),
			clearableListFlag("sender", "`ADDRESS` or @DOMAIN that it may send as, and have signed; default: as for its login"),
			clearableFlag("rate", "maximum `RATE` of deliveries to next hops, such as 30/1m; excess mail waits; empty for no limit"),
			clearableFlag("webhook", "`NAME` of the webhook, in each member's configuration, that gets its bounces; empty for none"),
			boolFlag("webhook-successes", "also post an event for each successful delivery"),
		},
		put: putApplication,
		list: listing[api.Application]{
			noun:   "application",
			header: "application\tsettings",
			row:    func(_ mail.Time, a api.Application) cells { return cells{a.Name, a.Settings()} },
		},
	}
}

func putApplication(s *session, req *api.DirectoryRequest, a api.Application) error {
	a.Name = cmp.Or(a.Name, s.argument)
	setFromFlag(s, "rate", &a.Rate)
	setFromFlag(s, "webhook", &a.Webhook)
	if s.IsSet("webhook") && a.Webhook == "" {
		a.WebhookSuccesses = false
	}
	setFromFlag(s, "webhook-successes", &a.WebhookSuccesses)

	err := cmp.Or(
		setListFromFlag(s, req, "network", &a.Networks),
		setListFromFlag(s, req, "recipient", &a.Recipients),
		setListFromFlag(s, req, "sender", &a.Senders),
	)
	req.Applications = []api.Application{a}
	return err
}
