from tests.mail.weeks.compared.judge import main

raise SystemExit(main())
