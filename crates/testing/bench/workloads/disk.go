// A slow disk: ext4 on a loop device, whose image a FUSE server provides with delays.
//
// The delays lie below the page cache, so they apply equally to read(2) and to mapped files, and
// RWF_NOWAIT works. As on a network volume, concurrent reads overlap.

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

const (
	serveDiskCommand = "serve-disk"
	imageName        = "image"
	imageBytes       = 16 << 30 // sparse
)

// enterMountNamespace restarts this program in a namespace of its own, so that no mount outlives it.
func enterMountNamespace() {
	const marker = "WORKLOADS_IN_NAMESPACE"
	if os.Getenv(marker) == "" {
		args := append([]string{"unshare", "--mount", must(os.Executable())}, os.Args[1:]...)
		check(syscall.Exec(must(exec.LookPath("unshare")), args, append(os.Environ(), marker+"=1")))
	}
}

// A disk is the name of a loop device.
type disk string

// useSlowDisk moves r.dir to a new disk, which adds these delays to each read and cache flush.
func (r *run) useSlowDisk(readDelay, flushDelay time.Duration) disk {
	image := filepath.Join(r.dir, imageName)
	served := must(os.MkdirTemp(r.dir, "served"))
	mounted := must(os.MkdirTemp(r.dir, "mounted"))
	output(exec.Command("mkfs.ext4", "-q", "-E", "lazy_itable_init=1,lazy_journal_init=1", image, fmt.Sprint(imageBytes>>10, "k")))

	// The server gets a namespace without the ext4 mount. As that mount's last user, it would wait
	// for itself when it is killed.
	server := exec.Command("/proc/self/exe", serveDiskCommand, image, served, readDelay.String(), flushDelay.String())
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Unshareflags: syscall.CLONE_NEWNS}
	server.Stderr = os.Stderr
	ready := must(server.StdoutPipe())
	check(server.Start())
	r.atEnd(func() {
		server.Process.Kill()
		server.Wait()
	})
	_, err := ready.Read(make([]byte, 1))
	expect(err == nil, "the FUSE server did not start")

	device := attachLoop(fmt.Sprintf("/proc/%d/root%s/%s", server.Process.Pid, must(filepath.Abs(served)), imageName))
	r.atEnd(func() { device.Close() })

	// The kernel's default depends on the device and the version, and can be several MiB.
	const readAheadSectors = 256
	previous := must(unix.IoctlGetInt(int(device.Fd()), unix.BLKRAGET))
	check(unix.IoctlSetInt(int(device.Fd()), unix.BLKRASET, readAheadSectors))
	r.atEnd(func() { check(unix.IoctlSetInt(int(device.Fd()), unix.BLKRASET, previous)) })

	check(unix.Mount(device.Name(), mounted, "ext4", unix.MS_NOATIME, "noinit_itable"))
	r.atEnd(func() { check(unix.Unmount(mounted, 0)) })
	r.dir = mounted
	return disk(filepath.Base(device.Name()))
}

// attachLoop opens a loop device for an image. The kernel detaches it after its last use.
func attachLoop(path string) *os.File {
	image := must(os.OpenFile(path, os.O_RDWR, 0))
	defer image.Close()
	control := must(os.Open("/dev/loop-control"))
	defer control.Close()

	index := must(unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE))
	device := must(os.OpenFile(fmt.Sprint("/dev/loop", index), os.O_RDWR, 0))
	config := unix.LoopConfig{Fd: uint32(image.Fd())}
	// Without direct I/O, the device would serve one request at a time.
	config.Info.Flags = unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_DIRECT_IO
	check(unix.IoctlLoopConfigure(int(device.Fd()), &config))
	return device
}

// reads returns the number of completed read requests.
func (d disk) reads() float64 {
	counters := strings.Fields(string(must(os.ReadFile("/sys/block/" + string(d) + "/stat"))))
	return must(strconv.ParseFloat(counters[0], 64))
}

// serveDisk is the main function of the FUSE server. It prints a line when it is ready.
func serveDisk(args []string) {
	err := attempt(func() {
		expect(len(args) == 4, "expected an image, a mount point and two delays")
		image := &slowImage{
			file:       must(os.OpenFile(args[0], os.O_RDWR, 0)),
			readDelay:  must(time.ParseDuration(args[2])),
			flushDelay: must(time.ParseDuration(args[3])),
		}

		root := &fs.Inode{}
		server := must(fs.Mount(args[1], root, &fs.Options{
			MountOptions: fuse.MountOptions{
				DirectMountStrict: true,
				DisableXAttrs:     true,
				MaxBackground:     128,
				ExtraCapabilities: fuse.CAP_ASYNC_DIO,
			},
			OnAdd: func(ctx context.Context) {
				root.AddChild(imageName, root.NewPersistentInode(ctx, image, fs.StableAttr{}), false)
			},
		}))
		fmt.Println("ready")
		server.Wait()
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, "FUSE:", err)
		os.Exit(exitCannotRun)
	}
}

type slowImage struct {
	fs.Inode
	file                  *os.File
	readDelay, flushDelay time.Duration
}

var _ interface {
	fs.NodeGetattrer
	fs.NodeOpener
	fs.NodeReader
	fs.NodeWriter
	fs.NodeFsyncer
} = (*slowImage)(nil)

func (s *slowImage) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode = 0o600
	out.Size = imageBytes
	return fs.OK
}

// Open disables the page cache for the image, which would hide the delay.
func (s *slowImage) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, fs.OK
}

func (s *slowImage) Read(_ context.Context, _ fs.FileHandle, buffer []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	time.Sleep(s.readDelay)
	count, err := s.file.ReadAt(buffer, offset)
	return fuse.ReadResultData(buffer[:count]), fs.ToErrno(err)
}

func (s *slowImage) Write(_ context.Context, _ fs.FileHandle, data []byte, offset int64) (uint32, syscall.Errno) {
	count, err := s.file.WriteAt(data, offset)
	return uint32(count), fs.ToErrno(err)
}

// Fsync only waits, because the image is temporary.
func (s *slowImage) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	time.Sleep(s.flushDelay)
	return fs.OK
}

// evict removes a running member's files from the page cache, and checks that they are gone.
func evict(cmd *exec.Cmd, dir string) {
	until("the data to leave the page cache", func() bool {
		pageOut(cmd, dir)

		cached := 0
		check(filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				cached += evictFile(path)
			}
			return err
		}))
		// An idle member keeps touching a few pages.
		return cached <= 256<<10
	})
}

// preload reads the files below dir into the page cache. Some hosts reclaim idle pages within a
// minute, even with free memory, and a larger store would then be measured with disk reads.
func preload(dir string) {
	check(filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			err = readAll(path)
		}
		// The member may delete a file meanwhile.
		if os.IsNotExist(err) {
			return nil
		}
		return err
	}))
}

func readAll(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	_, err = io.Copy(io.Discard, file)
	return err
}

// pageOut reclaims the files below dir that a process has mapped. Dropping caches skips those, and
// would leave etcd's whole database in memory.
func pageOut(cmd *exec.Cmd, dir string) {
	process := must(unix.PidfdOpen(cmd.Process.Pid, 0))
	defer unix.Close(process)

	for line := range strings.Lines(procFile(cmd, "maps")) {
		if !strings.Contains(line, dir) {
			continue
		}
		var start, end uintptr
		must(fmt.Sscanf(line, "%x-%x", &start, &end))

		// One call covers at most 2 GiB.
		for start < end {
			span := unix.RemoteIovec{Base: start, Len: int(end - start)}
			done, _, errno := unix.Syscall6(unix.SYS_PROCESS_MADVISE, uintptr(process), uintptr(unsafe.Pointer(&span)), 1, unix.MADV_PAGEOUT, 0, 0)
			expect(errno == 0, "process_madvise: %v", errno)
			start += done
		}
	}
}

// evictFile returns the bytes that remain cached.
func evictFile(path string) int {
	file, err := os.Open(path)
	if os.IsNotExist(err) {
		return 0
	}
	check(err)
	defer file.Close()

	check(file.Sync())
	check(unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED))

	var stat unix.Cachestat_t
	err = unix.Cachestat(uint(file.Fd()), &unix.CachestatRange{}, &stat, 0)
	expect(err == nil, "cachestat, which needs Linux 6.5: %v", err)
	return int(stat.Cache) * os.Getpagesize()
}
