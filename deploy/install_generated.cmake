# Runs at install time, because these files depend on `--prefix` or on the programs' --help.
set(prefix "${CMAKE_INSTALL_PREFIX}")

function(install_generated name destination)
  # file(INSTALL) compares only timestamps, and would keep a file made in the same second.
  file(REMOVE "$ENV{DESTDIR}${destination}/${name}")
  file(INSTALL "${generated}/${name}" DESTINATION "${destination}")
  file(REMOVE "${generated}/${name}")
  set(CMAKE_INSTALL_MANIFEST_FILES "${CMAKE_INSTALL_MANIFEST_FILES}" PARENT_SCOPE)
endfunction()

foreach(unit etcfs@.service etcfs-backup@.service etcfs-cluster.service etcfs-replicate@.service)
  configure_file("${CMAKE_CURRENT_LIST_DIR}/systemd/${unit}.in" "${generated}/${unit}" @ONLY)
  install_generated(${unit} "${prefix}/lib/systemd/system")
endforeach()
configure_file("${CMAKE_CURRENT_LIST_DIR}/logrotate.conf.in" "${generated}/logrotate.conf" @ONLY)
install_generated(logrotate.conf "${prefix}/share/etcfs")

foreach(page etcfs etcfsctl mount.etcfs)
  execute_process(COMMAND "${CMAKE_CURRENT_LIST_DIR}/man/generate" "${programs}" ${page} "${prefix}" ${emulator}
                  OUTPUT_FILE "${generated}/${page}.8" COMMAND_ERROR_IS_FATAL ANY)
  install_generated(${page}.8 "${prefix}/share/man/man8")
endforeach()

set(aliases mount.fuse.etcfs mount.fuseblk.etcfs umount.fuse.etcfs umount.fuseblk.etcfs)
foreach(alias ${aliases})
  file(WRITE "${generated}/${alias}.8" ".so man8/mount.etcfs.8\n")
  install_generated(${alias}.8 "${prefix}/share/man/man8")
endforeach()

# mount(8) looks for helpers only in /sbin, which is a link to /usr/sbin.
cmake_path(ABSOLUTE_PATH prefix)
set(daemon "${prefix}/${CMAKE_INSTALL_SBINDIR}/etcfs")
if(daemon STREQUAL "/usr/sbin/etcfs")
  set(daemon etcfs)
endif()
file(MAKE_DIRECTORY "$ENV{DESTDIR}/usr/sbin")
foreach(helper mount.etcfs ${aliases})
  file(CREATE_LINK "${daemon}" "$ENV{DESTDIR}/usr/sbin/${helper}" SYMBOLIC)
  list(APPEND CMAKE_INSTALL_MANIFEST_FILES "/usr/sbin/${helper}")
endforeach()
