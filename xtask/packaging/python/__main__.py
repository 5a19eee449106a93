from cortexdb import main

main()
