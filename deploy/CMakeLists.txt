# `cmake --install build [--prefix /usr]`: the programs, and the daemon once more as the helper of mount(8) and umount(8).
if(TARGET etcfs AND TARGET etcfsctl)
  include(GNUInstallDirs)
  install(TARGETS etcfs RUNTIME DESTINATION ${CMAKE_INSTALL_SBINDIR})
  install(TARGETS etcfsctl RUNTIME DESTINATION ${CMAKE_INSTALL_BINDIR})
  # mount(8) looks for helpers in /sbin alone, which on Debian 12 is /usr/sbin.
  install(CODE "
    file(MAKE_DIRECTORY \"\$ENV{DESTDIR}/usr/sbin\")
    foreach(helper mount.etcfs mount.fuse.etcfs mount.fuseblk.etcfs umount.fuse.etcfs umount.fuseblk.etcfs)
      file(CREATE_LINK \"\${CMAKE_INSTALL_PREFIX}/${CMAKE_INSTALL_SBINDIR}/etcfs\"
           \"\$ENV{DESTDIR}/usr/sbin/\${helper}\" SYMBOLIC)
    endforeach()")
  install(CODE "
    set(CMAKE_INSTALL_SBINDIR \"${CMAKE_INSTALL_SBINDIR}\")
    configure_file(\"${CMAKE_CURRENT_SOURCE_DIR}/systemd/etcfs@.service.in\"
                   \"\$ENV{DESTDIR}\${CMAKE_INSTALL_PREFIX}/lib/systemd/system/etcfs@.service\" @ONLY)")
  install(FILES etcfs.toml.example DESTINATION share/etcfs)
  install(FILES prometheus/etcfs.rules.yml DESTINATION share/etcfs/prometheus)
  install(PROGRAMS fence/ebs-force-detach DESTINATION share/etcfs/fence)
endif()
