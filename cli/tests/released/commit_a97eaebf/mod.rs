//! Release 0.1.6, commit a97eaebf. Its commands, flags, exit codes and `--json` fields are those of commit b1bcdb67.

#[test]
fn commands_work_on_its_directory_and_replica() {
    super::commit_e2b94075::check_exit_codes("a97eaebf");
}
