// FoundNames: names under which a thread in a rename may have found a file, and which may be gone
// since.
//
// A rename between two names of one inode the kernel answers itself: nothing is to be done. It
// holds the locks of both directories then, and asks for the old name first. If another node moves
// the inode from the old name to the new one before the kernel asks for the new one, both nodes are
// told that they have moved it. So where the answer to a LOOKUP of a thread in a rename is an inode
// that has just left another name, which that thread may have found before, it is ESTALE: the
// kernel walks once more, and asks for each name, whatever it has in its cache. SecondWalks tracks
// that walk.
//
// The thread may have found a name in its cache, if that had run out by itself or could
// not be expired while the LOOKUP waited, or by one of the LOOKUPs before, if the answer was not to
// be cached.
#pragma once

#include <chrono>
#include <cstdint>
#include <deque>
#include <map>
#include <string>
#include <tuple>
#include <unordered_map>
#include <vector>

#include "base/ids.h"
#include "base/units.h"

namespace etcfs::fs {

class FoundNames {
 public:
  struct Name {
    Ino directory;
    std::string name;
    bool operator==(const Name&) const = default;
  };
  // Longer than a LOOKUP waits, unless etcd is out of reach.
  static constexpr Nanos kRemembered = std::chrono::seconds(60);
  static constexpr std::size_t kNamesOfRename = 2;  // the old name and the new one

  // The directory is being given up, and it is not known whether the kernel still goes by this
  // name.
  void left(Name name, Ino file, Time now);
  // A LOOKUP of `pid` begins.
  void asks(std::int32_t pid, const Name& name, Time now);
  // It was answered with `file`; `cached`: the kernel may keep that.
  void told(std::int32_t pid, Name name, Ino file, bool cached, Time now);
  using Found = std::vector<std::pair<Name, Ino>>;
  // RENAME, or what shows that the thread is in no rename any more. Returns its last replies that
  // the kernel may not keep.
  Found ended(std::int32_t pid);
  // What the kernel may have under this name without the cover of the directory's lock.
  std::vector<Ino> unprotected(const Name& name, const Found& found) const;
  // Under which `pid`, whose LOOKUP of `name` began at `begin`, may have found `file`.
  std::vector<Name> others(std::int32_t pid, const Name& name, Ino file, Time begin) const;

 private:
  using Left = std::tuple<Ino, Ino, std::string>;  // file, directory, name
  struct Told {
    Name name;
    Ino file;
    Time when;
  };
  using LastNames = std::deque<Told>;  // the latest last
  static void put_last(LastNames& list, Told told);

  std::map<Left, Time> left_;
  std::map<std::pair<Ino, std::string>, std::pair<Ino, Time>> last_left_;  // by directory and name
  std::unordered_map<std::int32_t, LastNames> told_;
  std::size_t left_sweep_ = 0, last_left_sweep_ = 0, told_sweep_ = 0;
};

}  // namespace etcfs::fs
