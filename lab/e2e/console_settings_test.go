//go:build e2e

package e2e

import "fmt"

// changeHoldTime changes the hold time, first entering the wrong unit to check
// that the preview reveals the mistake.
func (v *visitor) changeHoldTime() {
	v.t.Helper()
	v.open("settings", 1030) // the narrowest window with the search field beside the navigation
	v.checkWidth("settings", 390)
	v.clickDialog(`[href$="/settings/safety-net-hold-time"]`)
	v.fill("value", "3s")
	v.awaitText("dialog .note.no", "from the Safety Net")
	v.awaitElement("dialog input[name=confirm]")
	v.checkWidth("settings", 1440)
	v.takePicture("settings")
	v.fill("value", "3.00:00:00")
	v.fill("reason", "a long weekend must fit")
	v.submitDialog("from 2d to 3d")
	v.awaitText("#topics", "by client:anna\nwas 2d; a long weekend must fit")
	v.awaitText("#topics tr:has([href$=safety-net-hold-time]) .changed", "3d")
}

// clickDialog clicks a link, and waits for its dialog.
func (v *visitor) clickDialog(selector string) {
	v.t.Helper()
	v.press() // waits for the script
	v.call(selector, "click()")
	v.awaitElement("dialog form")
}

// fill enters a value into a field of the dialog.
func (v *visitor) fill(name, value string) {
	v.t.Helper()
	v.evaluate(fmt.Sprintf(`{
		const input = document.querySelector("form[data-preview] [name=%s]");
		input.value = %q;
		input.dispatchEvent(new Event("input", { bubbles: true }));
	""}`, name, value))
}

// submitDialog waits for the expected preview text, submits the dialog and
// waits for it to close.
func (v *visitor) submitDialog(preview string) {
	v.t.Helper()
	v.awaitText("dialog .preview", preview)
	v.call("dialog [data-go]:enabled", "click()")
	v.eventually("the dialog closes", func() error { return v.check(`!document.querySelector("dialog").open`) })
}
