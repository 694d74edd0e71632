module github.com/quorate/quorate/client/go

go 1.27
