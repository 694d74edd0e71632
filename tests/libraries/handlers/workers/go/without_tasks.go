//go:build without_tasks

package main

// Replaces tasks.go for a library that lacks its calls.

import quorate "github.com/quorate/quorate/client/go"

func taskOf(string) *quorate.Task[string, string] { panic("this release has no tasks") }
