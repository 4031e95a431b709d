// Package view makes documents of the API from the replicated state, whose rows are made for storage and not
// for people. The handlers of the API and the status share it, so that they describe an object in the same way.
//
// It describes messages, resubmit requests, databases and members, and finds the
// messages that a filter selects. It only reads, and knows no HTTP.
package view
