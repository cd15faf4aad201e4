// FoundNames: names under which a thread in a rename may have found a file, and which may be gone
// since.
//
// A rename between two names of one inode the kernel answers itself: nothing is to be done. It
// holds the locks of both directories then, and asks for the old name first. If another node moves
// the inode from the old name to the new one before the kernel asks for the new one, both nodes are
// told that they have moved it. So where the answer to a LOOKUP of a thread in a rename is an inode
// that has just left another name, which that thread may have found before, it is ESTALE: the
// kernel walks once more, and asks for each name, whatever it has in its cache. What it has found
// in that second walk is known, and if it is gone when the kernel asks for the new name, the answer
// is that nothing is there, not to be cached: then the kernel asks for the rename, and the truth is
// told by the answer to that.
//
// In the first walk it may have found a name in its cache, if that had run out by itself or could
// not be expired while the LOOKUP waited, or by one of the LOOKUPs before, if the answer was not to
// be cached.
#pragma once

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

  // The directory is being given up, and it is not known whether the kernel still goes by this
  // name.
  void left(Name name, Ino file, Time now);
  // A LOOKUP of `pid` begins.
  void asks(std::int32_t pid, const Name& name, Time now);
  // It was answered with `file`; `cached`: the kernel may keep that.
  void told(std::int32_t pid, Name name, Ino file, bool cached, Time now);
  // It was answered that nothing is there.
  void missed(std::int32_t pid, const Name& name, Time now);
  // Its LOOKUP of `name` was answered with ESTALE: the second walk follows.
  void walks_again(std::int32_t pid, Name name, Time now);
  bool is_second_walk(std::int32_t pid, Time begin) const;
  // RENAME, or what shows that the thread is in no rename any more.
  void ended(std::int32_t pid);
  // Under which `pid`, whose LOOKUP of `name` began at `begin`, may have found `file`; in the
  // second walk: has found it.
  std::vector<Name> others(std::int32_t pid, const Name& name, Ino file, Time begin) const;

 private:
  using Left = std::tuple<Ino, Ino, std::string>;  // file, directory, name
  struct Told {
    Name name;
    Ino file;
    Time when;
  };
  struct SecondWalk {
    Name asked;  // with which the first one has ended
    Time until;
    std::vector<Told> found;
  };
  using LastNames = std::deque<Told>;  // the latest last
  static void put_last(LastNames& list, Told told);

  std::map<Left, Time> left_;
  std::unordered_map<std::int32_t, LastNames> told_;
  std::unordered_map<std::int32_t, SecondWalk> second_walks_;
  std::size_t left_sweep_ = 0, told_sweep_ = 0, second_walks_sweep_ = 0;
};

}  // namespace etcfs::fs
